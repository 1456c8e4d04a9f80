package flows

import (
	"net/netip"
	"slices"
	"time"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/lb"
	"causeway/observe/flow"
)

const (
	// backendLifetime limits how often a backend is looked up while targets change.
	backendLifetime = time.Second
	// maxBackendServices bounds the Services that a record names for its destination.
	maxBackendServices = 16
)

// backends finds the Services that have a backend.
type backends struct {
	byIP cache[netip.Addr, backendPorts]
}

type backendPorts struct {
	ports    []backendPort
	revision statedb.Revision
	at       time.Time
}

// backendPort is a port on which a backend serves a Service.
type backendPort struct {
	service  lb.Name
	protocol string
	number   uint16
	proxied  bool
}

// servicesOf returns the Services of a record's destination, or only the proxied ones.
func (b *backends) servicesOf(d *directory, r *flow.Record, onlyProxied bool) (names []lb.Name) {
	for _, p := range b.portsOf(d, r.Destination) {
		if p.number == r.Destination.Port && p.protocol == r.Protocol && (p.proxied || !onlyProxied) &&
			!slices.Contains(names, p.service) {
			names = append(names, p.service)
		}
	}
	return names
}

func (b *backends) portsOf(d *directory, backend flow.End) []backendPort {
	t := d.tables
	revision := t.Targets.Revision(d.read) + t.Routes.Revision(d.read)
	known, ok := b.byIP.get(backend.IP)
	if ok && (known.revision == revision || d.now.Sub(known.at).Abs() < backendLifetime) {
		return known.ports
	}

	known = backendPorts{revision: revision, at: d.now}
	for _, row := range t.TargetsAt(d.read, identity.NodeName{Cluster: backend.Cluster, Node: backend.Node}) {
		if target := &row.Object; target.Address == backend.IP {
			known.ports = append(known.ports, backendPort{
				service: target.Port.Service, protocol: string(target.Port.Protocol), number: target.Number,
				proxied: get(d, t.Routes, lb.Route{Port: target.Port}) != nil,
			})
		}
	}
	b.byIP.put(backend.IP, known)
	return known.ports
}

// nameDenied gives the destination of a denial at ingress the Services that its client
// may have dialed. Only the client's node knows which, and its record of a connection
// that it saw succeed is soon overwritten.
func (b *backends) nameDenied(d *directory, r *flow.Record) {
	if r.Verdict != flow.Dropped || r.Direction != flow.Ingress || r.Service != nil || r.Destination.Pod == "" {
		return
	}

	var names []string
	for _, name := range b.servicesOf(d, r, false) {
		// Readers who may see the pod may see its namespace's Services, but a peer only
		// the shared ones.
		fromPeer := r.Source.Cluster != d.cluster && (r.Source.Cluster != "" || !r.Source.Identity.Reserved())
		if name.Namespace == r.Destination.Namespace && len(names) < maxBackendServices && (!fromPeer || d.shares(name)) {
			names = append(names, lb.ShownName(name, d.importName(name)).Name)
		}
	}
	if names != nil {
		who := *r.Destination.Who // Other records share it.
		who.Services = names
		r.Destination.Who = &who
	}
}

// shares reports whether this cluster's backends of a Service serve its peers.
func (d *directory) shares(service lb.Name) bool {
	return slices.ContainsFunc(d.tables.ServicesNamed(d.read, service), func(s lb.Service) bool {
		return s.Cluster == d.cluster && s.Global && s.Shared
	})
}
