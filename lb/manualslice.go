package lb

import (
	"fmt"
	"slices"

	"causeway/internal/validate"
)

// maxManualSlices limits [Service.Slices].
const maxManualSlices = 16

// ManualSlice is an EndpointSlice in a cluster without Kubernetes. It has only the
// endpoints that serve.
type ManualSlice struct {
	Name     string         `json:"name"`
	Ports    []BackendPort  `json:"ports"`
	Backends []SliceBackend `json:"backends"`
}

// Of returns m as an unversioned, cluster-owned slice of s.
func (m ManualSlice) Of(s *Service) Slice {
	return Slice{
		Cluster: s.Cluster, ClusterID: s.ClusterID, Service: s.Name,
		Slice: ClusterSliceName(m.Name),
		Ports: m.Ports, Backends: m.Backends,
	}
}

func checkManualSlices(s Service) error {
	if len(s.Slices) > maxManualSlices {
		return fmt.Errorf("%d EndpointSlices, at most %d are allowed",
			len(s.Slices), maxManualSlices)
	}

	for i, m := range s.Slices {
		slice := m.Of(&s)
		slice.Incarnation = 1
		if err := CheckSlice(slice); err != nil {
			return fmt.Errorf("EndpointSlice %s: %w", validate.Quote(m.Name), err)
		}
		if slices.ContainsFunc(s.Slices[:i], func(o ManualSlice) bool { return o.Name == m.Name }) {
			return fmt.Errorf("EndpointSlice %s is declared twice", validate.Quote(m.Name))
		}
	}
	return nil
}

// firstForwarded is the index of a node's first slice of forwarders. Its pods cannot
// fill that many slices.
const firstForwarded = 9000

// ForwardedSlice returns the slice in which a node publishes its forwarders for
// s.Slices[i]. Its version is as in [SlicesFor].
func ForwardedSlice(
	node string, s *Service, i int, forwarders []SliceBackend, previous []Slice,
) Slice {
	slice := s.Slices[i].Of(s)
	slice.Node, slice.Slice, slice.Backends = node, sliceName(node, firstForwarded+i), forwarders
	return keepVersion(slice, previous)
}

// OnlyForPeers reports whether the slice is a [ForwardedSlice]. Its own cluster
// connects to the external backends directly.
func (s *Slice) OnlyForPeers() bool {
	index, _ := sliceIndex(s.Node, s.Slice)
	return index >= firstForwarded
}
