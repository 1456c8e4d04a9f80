package routing

import (
	"slices"

	"causeway/internal/l4"
)

// Serves reports whether the Gateway has a port of the protocol.
func (g *Gateway) Serves(protocol l4.Protocol) bool {
	return slices.ContainsFunc(g.Ports, func(p Port) bool { return p.Protocol == protocol })
}

// Serves reports whether one of the listeners has the protocol.
func (l *Listeners) Serves(protocol Protocol) bool {
	return slices.ContainsFunc(l.Listeners, func(l Listener) bool { return l.Protocol == protocol })
}

// InMesh reports whether one of the route's parents is a Service.
func (r *Route) InMesh() bool {
	return slices.ContainsFunc(r.Parents, func(p Parent) bool { return p.Service != ServicePort{} })
}

// OnListener reports whether one of the route's parents is a listener.
func (r *Route) OnListener() bool {
	return slices.ContainsFunc(r.Parents, func(p Parent) bool { return p.Service == ServicePort{} })
}
