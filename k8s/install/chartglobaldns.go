package install

import (
	"fmt"
	"regexp"
	"strings"

	"causeway/internal/globaldns"
	"causeway/k8s"
)

const globalDNSValues = `
# Authoritative DNS for host names that several clusters serve; see docs/use/global-dns.md.
globalDNS:
  # Zones that you delegate to the clusters, such as [global.example.com]. Empty: disabled.
  zones: []
  # How resolvers reach the servers: loadbalancer, through the Service ` + k8s.GlobalDNSService + `, or
  # nodes, on port 53 of the nodes' IPs. Default: loadbalancer.
  mode: ""
  # The nodes' port behind the load balancer; 0 means 7953.
  port: 0
  # Annotations of the Service.
  annotations: {}
  # IPs for this cluster's NS record. Default: the Service's, or the first three nodes'.
  addresses: []
  # Peers that the NS records may name. Default: those that serve the zone and have no import scope.
  nameServerPeers: []
  # TTL of responses, 0s to 1h. Default: 10s.
  ttl: ""
  # Connect to each cluster's public address, and avoid those that do not respond.
  probe: false
  # Makes _acme-challenge.NAME a CNAME for NAME.DOMAIN, for DNS-01 challenges.
  acmeDomain: ""
  # UDP responses per second and node to one /24 or /56; -1 means no limit, and 0 means 200.
  rateLimit: 0
  # Resolvers for the delegation check, each IP or IP:PORT. Default: the nodes' own.
  resolvers: []
  # For zones that resolvers forward to the clusters, without a delegation.
  skipDelegationCheck: false
`

const (
	globalDNSZones           = `(dig "globalDNS" "zones" list .Values.AsMap)`
	globalDNSBalanced        = `and ` + globalDNSZones + ` (ne (dig "globalDNS" "mode" "" .Values.AsMap) "nodes")`
	globalDNSPortPlaceholder = 54353
	// globalDNSArgs is [GlobalDNS.controllerArgs] as a template.
	globalDNSArgs = `{{ with ` + globalDNSZones + ` }} --global-dns-zone={{ join "," . }}{{ end }}`
)

// globalDNSHelper is the template for [GlobalDNS.configText].
func globalDNSHelper() string {
	return `{{- define "causeway.globalDNS" -}}
{{- if ` + globalDNSZones + ` -}}
{{- $section := dict -}}
{{- range $key := list "` + strings.Join(globalDNSKeys, `" "`) + `" -}}
{{- with get $.Values.globalDNS $key }}{{ $_ := set $section $key . }}{{ end -}}
{{- end -}}
{{- if ` + globalDNSBalanced + ` }}{{ $_ := set $section "listen" (print ":" ` +
		portAt("globalDNS.port", defaultGlobalDNSPort) + `) }}{{ end }}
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
		action(fmt.Sprint(globalDNSPortPlaceholder), portAt("globalDNS.port", defaultGlobalDNSPort)),
	}
}

func addGlobalDNSSchemas(schemas map[string]jsonSchema) {
	const domain = labelPattern + `(\.` + labelPattern + `)*`
	zones, addresses := arrayOf(matching(domain)), arrayOf(matching(`[0-9A-Fa-f:.]+`))
	zones["maxItems"], zones["uniqueItems"], addresses["maxItems"] = maxDNSZones, true, globaldns.MaxAddresses
	schemas["globalDNS.zones"], schemas["globalDNS.addresses"] = zones, addresses
	schemas["globalDNS.mode"] = oneOf("", GlobalDNSLoadBalancer, GlobalDNSNodes)
	schemas["globalDNS.port"] = schemas["vxlanPort"]
	schemas["globalDNS.nameServerPeers"] = arrayOf(matching(labelPattern))
	schemas["globalDNS.ttl"] = matching(`([0-9]+[hms])*`)
	schemas["globalDNS.acmeDomain"] = matching("(" + domain + ")?")
	schemas["globalDNS.rateLimit"] = jsonSchema{"type": "integer", "minimum": -1, "maximum": maxDNSRate}
	schemas["globalDNS.resolvers"] = arrayOf(matching(`[0-9A-Fa-f:.\[\]]+`))
}
