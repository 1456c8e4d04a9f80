package watch

import (
	"net/netip"
	"regexp"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/validate"
	"causeway/k8s/internal/fields"
	"causeway/lb"
)

// readEndpoint decodes an endpoint. b has no address if it gets no connections
// or has no usable one. Only the first address counts, as specified in
// https://kubernetes.io/docs/reference/kubernetes-api/service-resources/endpoint-slice-v1/.
// Node names and hints are interned in pool.
func readEndpoint(data []byte, pool interner) (b lb.Backend, pod replica, err error) {
	var e discoveryv1.Endpoint
	if err := e.Unmarshal(data); err != nil {
		return b, pod, err
	}
	ready, terminating := fields.Condition(e.Conditions)
	pod = replicaOf(&e, ready)
	if (!ready && !terminating) || len(e.Addresses) == 0 {
		return b, pod, nil
	}
	address, err := netip.ParseAddr(e.Addresses[0])
	if err != nil || (validate.Address(address.Unmap()) != nil && !identity.AliasCIDR.Contains(address)) {
		return b, pod, nil // the API server admits only reserved ranges here, which no pod has
	}
	b = lb.Backend{Address: address.Unmap(), Terminating: terminating}
	if e.NodeName != nil {
		b.Node = pool.node(*e.NodeName)
	}
	if r := e.TargetRef; r != nil && r.Kind == "Pod" {
		b.Endpoint = r.Namespace + "/" + r.Name
	}
	if e.Hostname != nil {
		b.Hostname = *e.Hostname
	}
	b.Hints = pool.hint(e.Hints)
	return b, pod, nil
}

// interner interns the values that many endpoints have in common.
type interner struct {
	names *nodeNames
	nodes map[string]string
	hints map[string]*lb.Hints
}

func newInterner(names *nodeNames) interner {
	return interner{names: names, nodes: map[string]string{}, hints: map[string]*lb.Hints{}}
}

func (s interner) node(name string) string {
	if interned, ok := s.nodes[name]; ok {
		return interned
	}
	s.nodes[name] = s.names.label(name)
	return s.nodes[name]
}

// hint returns the interned hints, or nil if there are none.
func (s interner) hint(h *discoveryv1.EndpointHints) *lb.Hints {
	if h == nil || len(h.ForNodes)+len(h.ForZones) == 0 {
		return nil
	}
	key, err := h.Marshal()
	if err != nil {
		return nil // unreachable: h was just unmarshaled
	}
	if interned, ok := s.hints[string(key)]; ok {
		return interned
	}
	hints := new(lb.Hints)
	for _, n := range h.ForNodes {
		hints.Nodes = append(hints.Nodes, s.node(n.Name))
	}
	for _, z := range h.ForZones {
		hints.Zones = append(hints.Zones, z.Name)
	}
	s.hints[string(key)] = hints
	return hints
}

// backendPorts returns the TCP and UDP ports that have a number.
func backendPorts(ports []discoveryv1.EndpointPort) []lb.BackendPort {
	out := make([]lb.BackendPort, 0, len(ports))
	for _, p := range ports {
		if p.Port == nil || *p.Port < 1 || *p.Port > 65535 {
			continue
		}
		port := lb.BackendPort{Protocol: l4.TCP, Port: uint16(*p.Port)}
		if p.Name != nil {
			port.Name = *p.Name
		}
		if p.Protocol != nil {
			protocol, err := fields.Protocol(corev1.Protocol(*p.Protocol))
			if err != nil {
				continue
			}
			port.Protocol = protocol
		}
		out = append(out, port)
	}
	return out
}

// numericSuffix matches EndpointSlice names that could be mistaken for a part of
// another slice.
var numericSuffix = regexp.MustCompile(`\.[0-9]+$`)

// partName names one of the parts into which lb.Place divides an EndpointSlice.
// The first part has the object's name, and later ones add ".1", ".2" and so
// on. If the object's name already has such a suffix, its first part adds ".0",
// which keeps all names unique.
func partName(object string, part int) string {
	if part == 0 && !numericSuffix.MatchString(object) {
		return object
	}
	return object + "." + strconv.Itoa(part)
}
