package install

import (
	"fmt"
	"regexp"
	"strings"

	"causeway/internal/ports"
)

const (
	globalDNSZones           = `(dig "globalDNS" "zones" list .Values.AsMap)`
	globalDNSBalanced        = `and ` + globalDNSZones + ` (ne (dig "globalDNS" "mode" "" .Values.AsMap) "nodes")`
	globalDNSPortPlaceholder = 54353
	// globalDNSArgs is [GlobalDNS.controllerArgs] as a template.
	globalDNSArgs = `{{ with ` + globalDNSZones + ` }} --global-dns-zone={{ join "," . }}{{ end }}`
)

// globalDNSHelper is the template for [GlobalDNS.configText].
func globalDNSHelper() string {
	var keys []string
	for key := range agentSettings("globalDNS") {
		keys = append(keys, key)
	}
	return `{{- define "causeway.globalDNS" -}}
{{- if ` + globalDNSZones + ` -}}
{{- $section := dict -}}
{{- range $key := list "` + strings.Join(keys, `" "`) + `" -}}
{{- with get $.Values.globalDNS $key }}{{ $_ := set $section $key . }}{{ end -}}
{{- end -}}
{{- if ` + globalDNSBalanced + ` }}{{ $_ := set $section "listen" (print ":" ` +
		portAt("globalDNS.port", ports.GlobalDNS) + `) }}{{ end }}
globalDNS: {{ toJson $section }}{{ end -}}
{{- end -}}
`
}

func (v scope) globalDNSPart() chartPart {
	service := v.globalDNSService(globalDNSPortPlaceholder, map[string]string{"x-globalDNSAnnotations-x": ""})
	// The transit Service's replacements would match the real value.
	service.Spec.ExternalTrafficPolicy = "x-globalDNSPolicy-x"
	return chartPart{globalDNSBalanced, append(v.globalDNSAccess(), service)}
}

func globalDNSReplacements() []replacement {
	return []replacement{
		{regexp.MustCompile(`(?m)^( *)annotations:\n *x-globalDNSAnnotations-x: ""$`),
			`${1}annotations: {{ mergeOverwrite (dict "` + awsBothProtocols + `" "true") ` +
				`(.Values.globalDNS.annotations | default dict) | toJson }}`},
		{regexp.MustCompile("x-globalDNSPolicy-x"), "Local"},
		action(fmt.Sprint(globalDNSPortPlaceholder), portAt("globalDNS.port", ports.GlobalDNS)),
	}
}
