package install

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"causeway/flow"
	"causeway/internal/dashboards"
)

const flowValues = `
# Flow records; see docs/use/monitoring.md. For example:
#   enabled: false              # record no flows
#   buffer: 8192                # records that each node keeps
#   metricSeries: 1024          # series per metric
#   shareRequests: true         # show peers the paths and DNS names of shared traffic
#   export:
#     file: {path: /var/log/causeway/flows.json, format: hubble, maxSize: 10, maxBackups: 5, compress: true}
#     otlp: {endpoint: "collector.example.com:4317", caSecret: otlp-ca, certSecret: otlp-cert, headersSecret: otlp-headers}
#     include: [{verdicts: [dropped]}]
#     exclude: [{protocols: [dns]}]
flows: {}
` + hubbleValues + `
# Spans of the L7 and gateway proxies, such as {endpoint: "http://192.0.2.7:4317", sampleRate: 0.01}.
tracing: {}

# Grafana dashboards, as ConfigMaps for Grafana's sidecar.
dashboards:
  enabled: false
  # Default: the release's namespace.
  namespace: ""
  labels:
    grafana_dashboard: "1"
  annotations: {}
`

func flowReplacements() []replacement {
	items := func(standIn, template string) replacement {
		return replacement{regexp.MustCompile(`(?m)^( *)- ` + standIn + `$`),
			`$1{{- range include "` + template + `" . | fromYamlArray }}` + "\n$1- {{ toJson . }}\n$1{{- end }}"}
	}
	return []replacement{
		part("x-flows-x", `include "causeway.flows" . }}{{ include "causeway.hubble" .`), part("x-tracing-x", `include "causeway.tracing" .`),
		items(`mountPath: ""\n *name: x-flowVolumes-x`, "causeway.flowMounts"), items("name: x-flowVolumes-x", "causeway.flowVolumes"),
	}
}

// flowHelpers are the templates for [Flows.flowsText], [Flows.volumes] and
// [Tracing.proxyText]. They tolerate values that were saved by an earlier chart.
func flowHelpers() string {
	var settings, volumes, mounts strings.Builder
	for _, s := range otlpSecrets {
		fmt.Fprintf(&settings, "{{- if get $otlp %q }}", s.value)
		for _, setting := range slices.Sorted(maps.Keys(s.files)) {
			fmt.Fprintf(&settings, "{{ $_ := set $otlp %q %q }}", setting, secretsDir+s.volume+"/"+s.files[setting])
		}
		fmt.Fprintf(&settings, "{{ end }}{{ $_ := unset $otlp %q }}\n", s.value)
		with := fmt.Sprintf(`{{- with and (dig "flows" "export" "otlp" "endpoint" "" $values) (dig "flows" "export" "otlp" %q "" $values) }}`, s.value)
		fmt.Fprintf(&volumes, "%s\n- {name: %s, secret: {secretName: {{ quote . }}, optional: true, defaultMode: 256}}\n{{- end }}\n", with, s.volume)
		fmt.Fprintf(&mounts, "%s\n- {name: %s, mountPath: %s, readOnly: true}\n{{- end }}\n", with, s.volume, secretsDir+s.volume)
	}
	return hubbleHelper + `{{- define "causeway.flows" -}}
{{- $flows := get .Values "flows" | default dict | deepCopy -}}
{{- if get $flows "enabled" }}{{ $_ := unset $flows "enabled" }}{{ end -}}
{{- $export := get $flows "export" | default dict -}}
{{- $file := get $export "file" | default dict -}}
{{- $otlp := get $export "otlp" | default dict -}}
{{- with get $file "path" }}{{ $_ := set $file "path" (print "` + hostRoot + `" .) }}{{ else }}{{ $_ := unset $export "file" }}{{ end -}}
{{- if not (get $otlp "endpoint") }}{{ $_ := unset $export "otlp" }}{{ end -}}
{{- if and (get $otlp "insecure") (or (get $otlp "caSecret") (get $otlp "certSecret")) -}}
{{- fail "flows.export.otlp.insecure disables TLS, so it cannot be combined with caSecret or certSecret" -}}
{{- end }}
` + settings.String() + `{{- with $flows }}
flows: {{ toJson . }}{{ end -}}
{{- end -}}
{{- define "causeway.tracing" -}}
{{- $tracing := get .Values "tracing" | default dict -}}
{{- with get $tracing "endpoint" }}
  otlpEndpoint: {{ toJson . }}{{ end -}}
{{- if hasKey $tracing "sampleRate" }}
  traceSampleRate: {{ toJson (float64 $tracing.sampleRate) }}{{ end -}}
{{- end -}}
{{- define "causeway.flowVolumes" -}}
{{- $values := .Values.AsMap -}}
{{- with dig "flows" "export" "file" "path" "" $values }}
- {name: ` + exportVolume + `, hostPath: {path: {{ dir . | quote }}, type: DirectoryOrCreate}}
{{- end }}
` + volumes.String() + `{{- end -}}
{{- define "causeway.flowMounts" -}}
{{- $values := .Values.AsMap -}}
{{- with dig "flows" "export" "file" "path" "" $values }}
- {name: ` + exportVolume + `, mountPath: {{ print "` + hostRoot + `" (dir .) | quote }}}
{{- end }}
` + mounts.String() + `{{- end -}}
`
}

// dashboardsTemplate includes the files as data, so Helm leaves their legends alone.
const dashboardsTemplate = `{{- if (.Values.dashboards).enabled }}
{{- $labels := dict "` + labelName + `" "causeway" "` + labelPartOf + `" "causeway" }}
{{- range $name, $value := get .Values.dashboards "labels" | default dict }}{{ $_ := set $labels $name (toString $value) }}{{ end }}
{{- range $path, $_ := .Files.Glob "dashboards/*.json" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ base $path | trimSuffix ".json" }}-dashboard
  namespace: {{ get $.Values.dashboards "namespace" | default $.Release.Namespace | quote }}
  labels: {{ toJson $labels }}
  annotations: {{ get $.Values.dashboards "annotations" | default dict | toJson }}
data:
  {{ base $path }}: |
    {{- $.Files.Get $path | trim | nindent 4 }}
{{- end }}
{{- end }}
`

// addVisibilityFiles adds the dashboards, and a schema with which Helm rejects an
// unknown or invalid setting of flows or tracing.
func addVisibilityFiles(files map[string][]byte) (err error) {
	for name, text := range dashboards.Files() {
		files["dashboards/"+name] = text
	}
	files["templates/configmaps-dashboards.yaml"] = []byte(generated + dashboardsTemplate)
	schema, err := json.MarshalIndent(map[string]any{
		"type":        "object",
		"definitions": map[string]any{"filter": objectSchema("", reflect.TypeFor[flow.Filter]())},
		"properties": map[string]any{
			"flows": schemaOf("flows", reflect.TypeFor[Flows]()), "hubble": schemaOf("hubble", reflect.TypeFor[Hubble]()),
			"tracing": schemaOf("tracing", reflect.TypeFor[Tracing]()),
		},
	}, "", "  ")
	files["values.schema.json"] = append(schema, '\n')
	return err
}

// enumerations are the values of the filters' types that have a fixed set.
var enumerations = map[reflect.Type]any{
	reflect.TypeFor[flow.Kind]():      []flow.Kind{flow.KindConnection, flow.KindDrop, flow.KindPolicy, flow.KindDNS, flow.KindRequest},
	reflect.TypeFor[flow.Verdict]():   []flow.Verdict{flow.Forwarded, flow.Dropped, flow.Audited, flow.Redirected},
	reflect.TypeFor[flow.Direction](): []flow.Direction{flow.Egress, flow.Ingress},
}

// schemaOf returns the JSON schema of the chart value with a dotted name.
func schemaOf(value string, t reflect.Type) (schema map[string]any) {
	switch kind := t.Kind(); {
	case enumerations[t] != nil:
		return map[string]any{"enum": enumerations[t]}
	case t == reflect.TypeFor[flow.Filter]():
		return map[string]any{"$ref": "#/definitions/filter"}
	case kind == reflect.Pointer:
		return schemaOf(value, t.Elem())
	case kind == reflect.Slice:
		return map[string]any{"type": "array", "items": schemaOf(value, t.Elem())}
	case kind == reflect.Struct:
		return objectSchema(value, t)
	case kind == reflect.Bool:
		return map[string]any{"type": "boolean"}
	case kind == reflect.String:
		schema = map[string]any{"type": "string"}
	case kind == reflect.Float64:
		// "helm --set" passes a fraction as a string.
		schema = map[string]any{"type": []string{"number", "string"}, "pattern": `^(0?\.[0-9]+|1\.0+|0|1)$`}
	default:
		schema = map[string]any{"type": "integer", "minimum": 0}
	}
	for _, c := range constraints {
		if c.value == value && c.pattern != "" {
			schema["pattern"] = c.anchored()
		} else if c.value == value {
			schema["minimum"], schema["maximum"] = c.least, c.most
		}
	}
	return schema
}

func objectSchema(value string, t reflect.Type) map[string]any {
	properties := map[string]any{}
	for _, field := range reflect.VisibleFields(t) {
		properties[jsonName(field)] = schemaOf(value+"."+jsonName(field), field.Type)
	}
	return map[string]any{"type": "object", "additionalProperties": false, "properties": properties}
}

func jsonName(field reflect.StructField) string {
	name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
	return name
}

// fieldAt returns a nested field by its dotted JSON name.
func fieldAt(v reflect.Value, value string) reflect.Value {
	for name := range strings.SplitSeq(value, ".") {
		v = v.Field(slices.IndexFunc(reflect.VisibleFields(v.Type()), func(f reflect.StructField) bool { return jsonName(f) == name }))
	}
	return v
}
