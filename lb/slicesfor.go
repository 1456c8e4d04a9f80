package lb

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"causeway/identity"
)

// EndpointView holds the fields of a local endpoint that [SlicesFor] needs.
type EndpointView struct {
	Addresses []netip.Addr // at most one of each family
	ID        string       // "namespace/name"
	Labels    map[string]string
	Ready     bool // only ready endpoints are backends
	// Service is set for a host's server, which is a backend of only that service.
	// Ports then maps the service's port numbers to its own.
	Service string
	Ports   []ServicePort
}

// Selects reports whether e is a backend of the service: it is ready, is in the
// same namespace and matches the selector. An empty selector matches nothing.
func (s *Service) Selects(e EndpointView) bool {
	namespace, _, _ := strings.Cut(e.ID, "/")
	if !e.Ready || e.Service != "" || namespace != s.Name.Namespace || len(s.Selector) == 0 {
		return false
	}
	for k, v := range s.Selector {
		if got, ok := e.Labels[k]; !ok || got != v {
			return false
		}
	}
	return true
}

// SlicesFor returns the slices that node publishes for svc. They hold the
// selected endpoints' addresses in the families of svc's cluster IPs, at most
// [MaxSliceBackends] per slice. Endpoints whose named ports have different numbers
// are in different slices.
//
// Backends stay in their previous slice, so adding or removing one changes a
// single slice. Unchanged slices keep their version. The caller must set the
// version of the others before writing them, and delete previous slices that
// are missing from the result.
func SlicesFor(node string, svc Service, endpoints []EndpointView, previous []Slice) []Slice {
	wanted := map[netip.Addr]podBackend{}
	families := svc.families()
	for _, e := range endpoints {
		if !svc.Selects(e) {
			continue
		}

		ports := backendPorts(svc.Ports, e.Labels)
		if len(ports) == 0 && slices.ContainsFunc(svc.Ports, func(p ServicePort) bool { return p.TargetName != "" }) {
			continue
		}
		for _, a := range e.Addresses {
			if slices.Contains(families, FamilyOf(a)) {
				wanted[a] = podBackend{SliceBackend{Address: a, Endpoint: e.ID}, ports}
			}
		}
	}

	placed := place(node, wanted, previous)
	result := make([]Slice, 0, len(placed))
	for index, part := range placed {
		if len(part.backends) == 0 {
			continue
		}
		s := Slice{
			Cluster:   svc.Cluster,
			ClusterID: svc.ClusterID,
			Service:   svc.Name,
			Slice:     sliceName(node, index),
			Node:      node,
			Ports:     part.ports,
			Backends:  part.backends,
		}
		slices.SortFunc(s.Backends, func(a, b SliceBackend) int {
			return a.Address.Compare(b.Address)
		})
		result = append(result, keepVersion(s, previous))
	}

	if s, ok := hostSlice(node, svc, endpoints); ok {
		result = append(result, keepVersion(s, previous))
	}
	return result
}

type podBackend struct {
	SliceBackend
	ports []BackendPort
}

// slicePart is the content of one slice.
type slicePart struct {
	backends []SliceBackend
	ports    []BackendPort
}

func (p *slicePart) suits(b podBackend) bool {
	return len(p.backends) == 0 || slices.Equal(p.ports, b.ports)
}

func (p *slicePart) add(b podBackend) {
	p.backends = append(p.backends, b.SliceBackend)
	p.ports = b.ports
}

// place distributes the wanted backends over slices by index. It modifies wanted.
func place(node string, wanted map[netip.Addr]podBackend, previous []Slice) (placed []slicePart) {
	for _, p := range previous {
		index, ok := sliceIndex(node, p.Slice)
		if !ok || index == hostSliceIndex {
			continue
		}

		for len(placed) <= index {
			placed = append(placed, slicePart{})
		}
		for _, old := range p.Backends {
			if b, stays := wanted[old.Address]; stays && placed[index].suits(b) {
				placed[index].add(b)
				delete(wanted, old.Address)
			}
		}
	}

	for _, address := range slices.SortedFunc(maps.Keys(wanted), netip.Addr.Compare) {
		b := wanted[address]
		index := slices.IndexFunc(placed, func(p slicePart) bool { return len(p.backends) < sliceBackends && p.suits(b) })
		if index < 0 {
			index = len(placed)
			placed = append(placed, slicePart{})
		}
		placed[index].add(b)
	}
	return placed
}

// backendPorts returns the ports that a pod with these labels serves.
func backendPorts(ports []ServicePort, labels map[string]string) []BackendPort {
	result := make([]BackendPort, 0, len(ports))
	for _, p := range ports {
		number := p.TargetPort
		if value, labeled := labels[identity.PortLabels+p.TargetName]; labeled && p.TargetName != "" {
			number = cmp.Or(identity.NamedPorts(value, string(p.Protocol))...) // The first one counts.
		}

		if number != 0 {
			result = append(result, BackendPort{Name: p.Name, Protocol: p.Protocol, Port: number})
		}
	}

	slices.SortFunc(result, func(a, b BackendPort) int { return cmp.Compare(a.Name, b.Name) })
	return result
}

// keepVersion copies the previous version to s if its contents are unchanged.
func keepVersion(s Slice, previous []Slice) Slice {
	for _, p := range previous {
		if p.Slice == s.Slice && p.ClusterID == s.ClusterID && slices.Equal(p.Ports, s.Ports) &&
			slices.Equal(p.Backends, s.Backends) {
			s.Incarnation = p.Incarnation
			s.Sequence = p.Sequence
		}
	}
	return s
}

func sliceName(node string, index int) string {
	if index == 0 {
		return node
	}
	return fmt.Sprintf("%s.%d", node, index)
}

// sliceIndex is the inverse of sliceName. It returns false if name is not one
// of node's slices.
func sliceIndex(node, name string) (int, bool) {
	if name == node {
		return 0, true
	}
	number, found := strings.CutPrefix(name, node+".")
	index, err := strconv.Atoi(number)
	if !found || err != nil || index < 1 || index > 9999 || sliceName(node, index) != name {
		return 0, false
	}
	return index, true
}
