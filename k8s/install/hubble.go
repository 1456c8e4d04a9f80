package install

import "fmt"

// Hubble is "hubble" in the chart's values. A port of 0 disables its listener.
type Hubble struct {
	// Port is for mTLS, on all of a node's addresses.
	Port int `json:"port,omitempty"`
	// LoopbackPort is for plaintext, on 127.0.0.1 of each node.
	LoopbackPort int `json:"loopbackPort,omitempty"`
}

const hubbleValues = `
# Listeners of Hubble's API on each node; see docs/use/hubble.md. For example:
#   port: 7959                  # mTLS
#   loopbackPort: 4245          # no authentication, for "kubectl port-forward"
hubble: {}
`

// configText is the agent's "hubble" section, which starts a line. It is empty
// by default, because older releases reject unknown fields.
func (h Hubble) configText() string {
	section := map[string]string{}
	if h.Port != 0 {
		section["listen"] = fmt.Sprint("0.0.0.0:", h.Port)
	}
	if h.LoopbackPort != 0 {
		section["loopback"] = fmt.Sprint("127.0.0.1:", h.LoopbackPort)
	}
	if len(section) == 0 {
		return ""
	}
	return "\nhubble: " + jsonText(section)
}

// hubbleHelper is the template for [Hubble.configText].
const hubbleHelper = `{{- define "causeway.hubble" -}}
{{- $ports := get .Values "hubble" | default dict -}}
{{- $section := dict -}}
{{- with get $ports "port" | int }}{{ $_ := set $section "listen" (print "0.0.0.0:" .) }}{{ end -}}
{{- with get $ports "loopbackPort" | int }}{{ $_ := set $section "loopback" (print "127.0.0.1:" .) }}{{ end -}}
{{- with $section }}
hubble: {{ toJson . }}{{ end -}}
{{- end -}}
`
