package lb

import (
	"slices"
	"strings"

	"causeway/internal/validate"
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
		Cluster: svc.Cluster, ClusterID: svc.ClusterID, Service: svc.Name,
		Slice: sliceName(node, hostSliceIndex), Node: node,
	}

	// Of a multi-cluster service, it serves only the ports that its cluster exports.
	name, derived := svc.DerivedOf()
	export, exported := svc.Export()
	if !derived {
		name = svc.Name
	} else if !exported {
		return s, false
	}

	i := slices.IndexFunc(endpoints, func(e EndpointView) bool {
		return e.Ready && e.Service == name.Name && strings.HasPrefix(e.ID, svc.Name.Namespace+"/")
	})
	if i < 0 {
		return s, false
	}

	var served []ServicePort
	for _, declared := range svc.Ports {
		port := ExportPort{Name: declared.Name, Protocol: declared.Protocol, Port: declared.Port}
		if derived && !slices.ContainsFunc(export.Ports, port.serves) {
			continue
		}

		for _, p := range endpoints[i].Ports {
			if p.Port == declared.Port && p.Protocol == declared.Protocol {
				p.Name = declared.Name
				served = append(served, p)
			}
		}
	}
	s.Ports = backendPorts(served, nil)
	for _, a := range endpoints[i].Addresses {
		s.Backends = append(s.Backends, SliceBackend{Address: a, Endpoint: endpoints[i].ID, Hostname: hostnameOf(node)})
	}
	return s, (len(s.Ports) > 0 || svc.Headless) && len(s.Backends) > 0
}

// hostnameOf returns a host's name among a headless Service's members, or "" if its
// node name gives no DNS label.
func hostnameOf(node string) string {
	name := strings.ReplaceAll(node, ".", "-")
	if !validate.IsLabel(name, 63) {
		return ""
	}

	return name
}
