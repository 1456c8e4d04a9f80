package lb

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Exported returns the service as published to other clusters, without
// cluster-local fields and annotations that Causeway ignores. The result is a
// shallow copy of s.
func (s Service) Exported() Service {
	s.Ports = slices.Clone(s.Ports)
	for i := range s.Ports {
		s.Ports[i].NodePort = 0
	}

	s.Selector = nil
	s.HasExport = false
	s.GlobalByExport = false
	s.ExternalIPs = nil
	s.RestrictedIPs = nil
	s.SourceRanges = nil
	s.Unexposed = nil
	s.InternalLocal = false
	s.ExternalLocal = false
	s.HealthCheckNodePort = 0
	if !s.Shared {
		s.Unready = 0
	}

	s.Annotations = maps.Clone(s.Annotations)
	maps.DeleteFunc(s.Annotations, func(key, _ string) bool {
		return !slices.ContainsFunc(annotationPrefixes, func(p string) bool {
			return strings.HasPrefix(key, p)
		})
	})
	return s
}

// Speaks reports whether b is published to other clusters when several slices
// contain its address. Among duplicates with the same ports, only one is: the
// first that accepts new connections. The others would only add rows on every peer's nodes.
func (b Backend) Speaks(at []Backend) bool {
	return !slices.ContainsFunc(at, func(other Backend) bool {
		if !slices.Equal(other.Ports, b.Ports) {
			return false
		}
		if other.Terminating != b.Terminating {
			return b.Terminating
		}
		return other.Slice < b.Slice
	})
}

// ClusterSlice builds an unversioned slice, sorted by address, from backends
// with the same Service and Slice. It fails if their ports differ, which one
// slice cannot represent.
func ClusterSlice(backends []Backend) (Slice, error) {
	first := backends[0]
	s := Slice{
		Cluster: first.Cluster, ClusterID: first.ClusterID, Service: first.Service,
		Slice: ClusterSliceName(first.Slice),
		Ports: first.Ports, Backends: make([]SliceBackend, 0, len(backends)),
	}
	for _, b := range backends {
		if !slices.Equal(b.Ports, s.Ports) {
			return Slice{}, fmt.Errorf("slice %s of %s: %s and %s listen on different ports",
				first.Slice, first.Service, first.Address, b.Address)
		}
		s.Backends = append(s.Backends, SliceBackend{
			Address: b.Address, Endpoint: b.Endpoint, Node: b.Node, Terminating: b.Terminating,
			Hostname: b.Hostname,
		})
	}

	slices.SortFunc(s.Backends, func(a, b SliceBackend) int { return a.Address.Compare(b.Address) })
	return s, nil
}
