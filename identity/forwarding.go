package identity

import (
	"slices"
	"strconv"
	"strings"

	"causeway/internal/l4"
)

// Forwarding is what other nodes know of a forwarder to an external backend.
type Forwarding struct {
	// Ports is a list such as "53/UDP,5432/TCP".
	Ports string `json:"ports"`
	// Reaches is true if the backend responds to the forwarder's probes.
	Reaches bool `json:"reaches,omitempty"`
}

// Covers reports whether a port is forwarded.
func (f Forwarding) Covers(port uint16, protocol l4.Protocol) bool {
	return slices.Contains(strings.Split(f.Ports, ","), portText(port, protocol))
}

func portText(port uint16, protocol l4.Protocol) string {
	return strconv.Itoa(int(port)) + "/" + string(protocol)
}

// External reports whether the endpoint is a forwarder to an external backend.
func (e *Endpoint) External() bool {
	return e.Forwarder != 0 && e.Service == "" && IsForwarderName(e.Name)
}

// Forwarding is zero unless the endpoint is External.
func (e *Endpoint) Forwarding() Forwarding {
	if !e.External() {
		return Forwarding{}
	}
	var ports []string
	for _, f := range e.Forwards {
		ports = append(ports, portText(f.Port, f.Protocol))
	}
	return Forwarding{Ports: strings.Join(ports, ","), Reaches: e.State == EndpointReady}
}
