package hostdns

import (
	"slices"

	"causeway/identity"
	"causeway/k8s/clustersetdns"
	"causeway/lb"
)

// record is what the server knows of one Service.
type record struct {
	Name   lb.Name
	Global bool
	// Headless records exist without endpoints too, so that the name does not pass
	// to an import of the same name.
	Headless bool
	clustersetdns.Service
}

func (r record) exists() bool { return r.Headless || len(r.IPs) > 0 }

// declarations returns those that decide a Service's type and addresses on this
// host: the local one, or else the peers' global ones.
func declarations(view lb.ServiceView) []lb.Service {
	if local := view.Of(view.Self); local != nil {
		return []lb.Service{*local}
	}
	return slices.DeleteFunc(slices.Clone(view.Declared), func(s lb.Service) bool { return !s.Global })
}

// recordOf returns a Service's record, without endpoints. It has one IP per family,
// taken from the frontends, so that DNS returns only what this node translates.
func recordOf(name lb.Name, view lb.ServiceView, frontends []lb.Frontend) record {
	declared := declarations(view)
	if len(declared) == 0 {
		return record{Name: name}
	}
	r := record{
		Name: name, Global: declared[0].Global,
		Headless: !slices.ContainsFunc(declared, func(s lb.Service) bool { return !s.Headless }),
	}
	for _, family := range []lb.Family{lb.IPv4, lb.IPv6} {
		var usable []lb.Frontend
		for _, f := range frontends {
			has := func(s lb.Service) bool { return slices.Contains(s.ClusterIPs, f.Address) }
			if lb.FamilyOf(f.Address) == family && (SyntheticCIDR.Contains(f.Address) || slices.ContainsFunc(declared, has)) {
				usable = append(usable, f)
			}
		}
		if len(usable) == 0 {
			continue
		}
		best, _ := lb.Elect(view.Self, usable)
		r.IPs = append(r.IPs, best.Address)
		for _, f := range usable {
			port := clustersetdns.Port{Name: f.ServicePort.Port, Protocol: string(f.Protocol), Number: f.Port}
			if f.Address == best.Address && !slices.Contains(r.Ports, port) {
				r.Ports = append(r.Ports, port)
			}
		}
	}
	return r
}

// endpointsOf returns the backends that a headless Service's name resolves to.
func endpointsOf(
	view lb.ServiceView, backends []lb.Backend, down func(identity.NodeName) bool,
) (endpoints []clustersetdns.Endpoint) {
	for _, b := range backends {
		owner := view.Of(b.Cluster)
		if owner == nil || (!owner.Shared && b.Cluster != view.Self) || !view.Boundary.Admits(b.Cluster) {
			continue
		}
		if !owner.PublishNotReady && (b.Terminating || down(identity.NodeName{Cluster: b.Cluster, Node: b.Node})) {
			continue
		}
		e := clustersetdns.Endpoint{Hostname: b.Hostname, Cluster: b.Cluster, IP: b.Address}
		for _, p := range b.Ports {
			e.Ports = append(e.Ports, clustersetdns.Port{Name: p.Name, Protocol: string(p.Protocol), Number: p.Port})
		}
		endpoints = append(endpoints, e)
	}
	return endpoints
}
