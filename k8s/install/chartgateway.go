package install

import (
	"regexp"

	"k8s.io/apimachinery/pkg/runtime"

	"causeway/identity/spiffe/upstream"
)

// A chartPart is a set of objects, and the template condition that includes them.
type chartPart struct {
	condition string
	objects   []runtime.Object
}

// The parentheses tolerate a missing section; see valueAt.
const gatewayEnabled = "(.Values.gateway).enabled"

func (v values) controllerParts() []chartPart {
	return []chartPart{
		// It always runs, to clean up after a feature that an upgrade has disabled.
		{"", append(v.controllerAccess(), v.controller())},
		{"", v.keeperObjects()},
		{nodeAPIEnabled, v.nodeAPIObjects()},
		{"not " + nodeAPIEnabled, []runtime.Object{mirrorBinding(v.scope, mirrorRoleName)}},
		{workloadIdentityEnabled, v.workloadIdentityObjects()},
		v.oidcPart(),
		{workloadIdentityEnabled, v.federationObjects()}, {dnsNamesEnabled, v.dnsNamesObjects()},
		{nodeCIDRsEnabled, nodeCIDRObjects(v.scope)},
		{`eq .Values.mode "` + ModeChained + `"`, v.tainterObjects()},
		{tlsInspectionEnabled, v.tlsInspectionObjects()},
		{issuerCondition(upstream.CertManager), v.certManagerObjects()},
		v.dnsPart(), v.transitPart(), v.hubblePart(), v.globalDNSPart(),
		{gatewayEnabled, v.gatewayObjects()},
	}
}

func controllerReplacements() []replacement {
	return []replacement{
		listItems("x-controllerArgs-x", "causeway.controllerArgs"),
		oidcReplacement(),
		replaceWhole("x-externalCIDRs-x", `default list .Values.externalBackendCIDRs | join "," | nospace | default "none"`),
		listItems("x-setupArgs-x", "causeway.setupArgs"),
		replacePart("x-storeURLs-x", `include "causeway.storeEndpoints" . | fromJsonArray | join ","`),
		replacePart("x-logLevel-x", ".Values.logLevel"),
	}
}

// listItems replaces an item of a list with the words that a template yields.
func listItems(placeholder, template string) replacement {
	return replacement{regexp.MustCompile(`(?m)^( *)- ` + placeholder + `$`),
		`$1{{- range include "` + template + `" . | splitList " " | compact }}` + "\n$1- {{ quote . }}\n$1{{- end }}"}
}

const gatewayHelpers = `{{- define "causeway.controllerArgs" -}}
{{- if ` + gatewayEnabled + ` -}}
{{- $addresses := default "loadbalancer" .Values.gateway.addresses -}}
{{- $mode := default "shared" .Values.gateway.ingressMode -}}
{{- if not (has $addresses (list "loadbalancer" "nodes")) }}{{ fail "gateway.addresses must be loadbalancer or nodes" }}{{ end -}}
{{- if not (has $mode (list "shared" "dedicated")) }}{{ fail "gateway.ingressMode must be shared or dedicated" }}{{ end -}}
--gateway --gateway-addresses={{ $addresses }} --ingress-mode={{ $mode }}
{{- end }}{{ range .Values.addressPool }} ` + poolFlag + `{{ nospace . }}{{ end -}}
{{- if ` + nodeAPIEnabled + ` }} ` + nodeAPIFlag + `{{ end -}}
{{- with dig "ports" "nodeAPI" 0 .Values.AsMap }} --node-api-port={{ . }}{{ end -}}
{{- with dig "ports" "holder" 0 .Values.AsMap }} --holder-port={{ . }}{{ end -}}
` + credentialsTemplate + tlsInspectionTemplate + issuerTemplate + clientSecretTemplate + globalDNSArgs +
	nodeCIDRsTemplate + jwtArgs + workloadIdentityArgs + `
{{- end -}}
`
