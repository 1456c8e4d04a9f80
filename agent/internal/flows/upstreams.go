package flows

import (
	"net/netip"
	"time"

	"causeway/identity"
	"causeway/lb"
	"causeway/observe/flow"
)

// upstreams finds the Service for the connections from this node's proxies to
// backends. The datapath does not know it, because a proxy dials the backend's IP.
// A request's record comes too late: after the connection has timed out.
type upstreams struct {
	// dialed has the time at which a client last connected to an L7 Service.
	dialed cache[dialKey, time.Time]
	// routed has the Service of the latest request that a route sent to a backend.
	routed cache[routedKey, lb.Name]
	// open has the choice for each connection, which later dials must not change.
	open   cache[upstreamKey, lb.Name]
	shared cache[lb.Name, *flow.Service]
}

type dialKey struct {
	client  identity.Number
	service lb.Name
}

type upstreamKey struct {
	port    uint16
	backend netip.AddrPort
}

type routedKey struct {
	client  identity.Number
	backend netip.AddrPort
}

func backendOf(r *flow.Record) netip.AddrPort {
	return netip.AddrPortFrom(r.Destination.IP, r.Destination.Port)
}

// learnDial takes the record of a client's connection to the L7 proxy.
func (u *upstreams) learnDial(r *flow.Record) {
	u.dialed.put(dialKey{r.Source.Identity, r.Service.Name}, r.Time)
}

// learnRequest takes the record of a request that client's connection has carried.
func (u *upstreams) learnRequest(client identity.Number, r *flow.Record) {
	if r.Service != nil && r.Request.Route != "" && r.Destination.WorkloadKind != flow.ServiceKind {
		u.routed.put(routedKey{client, backendOf(r)}, r.Service.Name)
	}
}

// complete sets the Service of a datapath's record, if it is of such a connection.
// established is false for the records of its start.
func (u *upstreams) complete(ns *names, r *flow.Record, established bool) {
	if r.Service != nil || r.Protocol != "TCP" || !ns.fromProxy(r.Source) {
		return
	}
	key := upstreamKey{r.Source.Port, backendOf(r)}
	name, _ := u.open.get(key)
	if !established || name == (lb.Name{}) {
		name = u.choose(ns, r)
		u.open.put(key, name)
	}
	if name == (lb.Name{}) {
		return
	}
	var ok bool
	r.Service, ok = u.shared.get(name)
	if !ok {
		r.Service = &flow.Service{Name: name, Import: ns.importName(name), Upstream: true}
		u.shared.put(name, r.Service)
	}
}

// choose prefers the backend's Service that the client has dialed last, then the
// one whose route leads to the backend, and then the backend's only Service.
func (u *upstreams) choose(ns *names, r *flow.Record) (name lb.Name) {
	candidates := ns.backends.servicesOf(ns.directory, r, true)
	var latest time.Time
	for _, c := range candidates {
		if at, _ := u.dialed.get(dialKey{r.Source.Identity, c}); at.After(latest) {
			name = c
			latest = at
		}
	}
	if !latest.IsZero() {
		return name
	}
	name, routed := u.routed.get(routedKey{r.Source.Identity, backendOf(r)})
	if !routed && len(candidates) == 1 {
		return candidates[0]
	}
	return name
}

// fromProxy reports whether a source has this node's IP and another identity than
// the node's: that of a proxy's client, or the gateway's.
func (ns *names) fromProxy(source flow.End) bool {
	if source.Node != ns.self || source.Cluster != ns.cluster || source.Identity == identity.Host {
		return false
	}
	if source.Identity == identity.Ingress {
		return true
	}
	node := ns.node(source.IP)
	return node != nil && isNodeIP(node, source.IP)
}
