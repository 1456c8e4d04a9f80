package lb

import (
	"net/netip"
	"slices"

	"causeway/identity"
)

// HostBackend returns the view of an endpoint that has a Service.
func HostBackend(e *identity.Endpoint) EndpointView {
	view := EndpointView{ID: e.ID(), Ready: e.State == identity.EndpointReady, Service: e.Service}
	view.Addresses = slices.DeleteFunc(e.Addresses(), func(a netip.Addr) bool {
		return !slices.Contains(e.Serves, identity.FamilyOf(a))
	})
	for _, f := range e.Forwards {
		if p := (ServicePort{Protocol: f.Protocol, Port: f.ServicePort, TargetPort: f.Port}); !slices.Contains(view.Ports, p) {
			view.Ports = append(view.Ports, p)
		}
	}
	return view
}
