package install

import (
	"cmp"

	"causeway/internal/ports"
)

// Hubble is "hubble" in the chart's values. A port of 0 disables its listener.
type Hubble struct {
	// Port is for mTLS, on all of a node's addresses.
	Port int `json:"port,omitempty"`
	// LoopbackPort is for plaintext, on 127.0.0.1 of each node.
	LoopbackPort int `json:"loopbackPort,omitempty"`
	// Service adds the Service hubble-relay in front of Port, which then defaults to
	// 7959, and a Secret with a client certificate.
	Service bool `json:"service,omitempty"`
}

// port returns the mTLS port in effect, or 0.
func (h Hubble) port() int {
	if h.Service {
		return cmp.Or(h.Port, ports.Hubble)
	}
	return h.Port
}
