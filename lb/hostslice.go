package lb

import (
	"slices"
	"strings"
)

// LabelHostService is a label of a host's server, whose value is the name of its
// Service. It is also the selector of a Service that "service expose" maintains.
const LabelHostService = "causeway.io/host-service"

// hostSliceIndex is an index that a node's pods never reach.
const hostSliceIndex = 999

// hostSlice returns the slice of the node's own server for svc, if that is ready. It
// is separate, because each host has its own port numbers and may lack some ports.
func hostSlice(node string, svc Service, endpoints []EndpointView) (Slice, bool) {
	s := Slice{
		Cluster: svc.Cluster, ClusterID: svc.ClusterID, Service: svc.Name, Slice: sliceName(node, hostSliceIndex), Node: node,
	}
	i := slices.IndexFunc(endpoints, func(e EndpointView) bool {
		return e.Ready && e.Service == svc.Name.Name && strings.HasPrefix(e.ID, svc.Name.Namespace+"/")
	})
	if i < 0 {
		return s, false
	}
	var served []ServicePort
	for _, declared := range svc.Ports {
		for _, p := range endpoints[i].Ports {
			if p.Port == declared.Port && p.Protocol == declared.Protocol {
				p.Name = declared.Name
				served = append(served, p)
			}
		}
	}
	s.Ports = backendPorts(served)
	for _, a := range endpoints[i].Addresses {
		s.Backends = append(s.Backends, SliceBackend{Address: a, Endpoint: endpoints[i].ID})
	}
	return s, len(s.Ports) > 0 && len(s.Backends) > 0
}
