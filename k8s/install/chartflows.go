package install

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"causeway/internal/installopt"
	"causeway/observe/dashboards"
)

func flowReplacements() []replacement {
	items := func(placeholder, template string) replacement {
		return replacement{regexp.MustCompile(`(?m)^( *)- ` + placeholder + `$`),
			`$1{{- range include "` + template + `" . | fromYamlArray }}` + "\n$1- {{ toJson . }}\n$1{{- end }}"}
	}
	return []replacement{
		replacePart("x-flows-x", `include "causeway.flows" . }}{{ include "causeway.hubble" . }}`+
			`{{ include "causeway.ui" . }}{{ include "causeway.globalDNS" .`),
		replacePart("x-tracing-x", `include "causeway.tracing" .`),
		items(`mountPath: ""\n *name: x-flowVolumes-x`, "causeway.flowMounts"),
		items("name: x-flowVolumes-x", "causeway.flowVolumes"),
	}
}

// flowHelpers are the templates for [Flows.flowsText], [Flows.volumes] and
// [Tracing.proxyText]. They tolerate missing values; see valueAt.
func flowHelpers() string {
	var settings, volumes, mounts strings.Builder
	addSecret := func(with, volume string) {
		fmt.Fprintf(&volumes,
			"%s\n- {name: %s, secret: {secretName: {{ quote . }}, optional: true, defaultMode: 256}}\n{{- end }}\n",
			with, volume)
		fmt.Fprintf(&mounts, "%s\n- {name: %s, mountPath: %s, readOnly: true}\n{{- end }}\n", with,
			volume, installopt.SecretsDir+volume)
	}
	for _, s := range otlpSecrets {
		fmt.Fprintf(&settings, "{{- if get $otlp %q }}", s.value)
		for _, setting := range slices.Sorted(maps.Keys(s.files)) {
			fmt.Fprintf(&settings, "{{ $_ := set $otlp %q %q }}", setting, installopt.SecretsDir+s.volume+"/"+s.files[setting])
		}
		fmt.Fprintf(&settings, "{{ end }}{{ $_ := unset $otlp %q }}\n", s.value)
		with := fmt.Sprintf(`{{- with and (dig "flows" "export" "otlp" "endpoint" "" $values) `+
			`(dig "flows" "export" "otlp" %q "" $values) }}`, s.value)
		addSecret(with, s.volume)
	}
	addSecret(`{{- with dig "tracing" "caSecret" "" $values }}`, traceVolume)
	addProxyTemplates(&volumes, &mounts)
	return hubbleHelper + `{{- define "causeway.flows" -}}
{{- $flows := get .Values "flows" | default dict | deepCopy -}}
{{- if get $flows "enabled" }}{{ $_ := unset $flows "enabled" }}{{ end -}}
{{- $export := get $flows "export" | default dict -}}
{{- $file := get $export "file" | default dict -}}
{{- $otlp := get $export "otlp" | default dict -}}
{{- with get $file "path" }}{{ $_ := set $file "path" (print "` + hostRoot +
		`" .) }}{{ else }}{{ $_ := unset $export "file" }}{{ end -}}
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
{{- if get $tracing "caSecret" }}
{{- if not (hasPrefix "https://" (get $tracing "endpoint")) }}{{ fail "tracing.caSecret requires an https URL in tracing.endpoint" }}{{ end }}
  otlpCAFile: ` + traceCAFile + `{{ end -}}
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

func addDashboards(files map[string][]byte) {
	for name, text := range dashboards.Files() {
		files["dashboards/"+name] = text
	}
	files["templates/configmaps-dashboards.yaml"] = []byte(generated + dashboardsTemplate)
}
