package lb

import (
	"cmp"
	"fmt"
	"slices"
)

// governing returns the declaration that decides L7 balancing and session
// affinity. It is the local one if that exists, because the client's cluster
// decides, and otherwise the merged one with the lowest cluster ID. It returns
// nil if there is none.
func (v ServiceView) governing() *Service {
	if local := v.local(); local != nil {
		return local
	}
	var first *Service
	for i := range v.Declared {
		s := &v.Declared[i]
		if v.merged(s) &&
			(first == nil || compareOwners(v.Self, s.ClusterID, s.Cluster, first.ClusterID, first.Cluster) < 0) {
			first = s
		}
	}
	return first
}

// Problem describes a service setting that cannot be applied.
type Problem struct {
	Cluster string // the declaring cluster
	What    string // as in "L7 of service web/shop"
	Reason  string
}

// withSessionAffinity keeps each client of a Service with that setting at one backend, unless an
// annotation has chosen what to hash.
func (v ServiceView) withSessionAffinity(o L7Options) L7Options {
	if s := v.governing(); s != nil && s.SessionAffinity != 0 && o.Algorithm != Hashed {
		o.Algorithm = Hashed
		o.HashClient = true
	}
	return o
}

// l7 returns the service's L7 options and whether L7 is on. An agent of another
// version may have stored annotations that do not parse. They are reported as a
// problem, and the service falls back to L4 so that it stays reachable.
func (v ServiceView) l7() (options L7Options, on bool, problem *Problem) {
	s := v.governing()
	if s == nil {
		return L7Options{}, false, nil
	}
	if !v.serves(s) || !v.asksForL7(s) {
		return L7Options{}, false, nil
	}

	parsed, err := ParseAnnotations(s.Annotations)
	if err != nil {
		return L7Options{}, false, &Problem{
			s.Cluster, "L7",
			fmt.Sprintf("it is balanced at L4 because its declaration in cluster %s is invalid: %v",
				s.Cluster, err),
		}
	}
	return v.Labels.withTiers(v.Self, parsed.Route), parsed.L7, nil
}

// routes returns the L7 configuration of each TCP port that has an L7 frontend,
// sorted by port.
func (v ServiceView) routes(frontends []Frontend, options L7Options) []Route {
	var routes []Route
	done := map[PortKey]bool{}
	for _, f := range frontends {
		if !f.L7 || done[f.ServicePort] {
			continue
		}
		done[f.ServicePort] = true
		routes = append(routes, Route{
			Port: f.ServicePort, Number: f.Port, App: v.app(f.ServicePort), Options: options,
			Restricted:    f.Restricted,
			Authenticated: v.Uses[f.ServicePort.Port]&Authenticated != 0, Draining: f.Draining,
		})
	}

	slices.SortFunc(routes, func(a, b Route) int {
		return cmp.Compare(a.Port.String(), b.Port.String())
	})
	return routes
}

// app returns a port's application protocol. Among the declarations with a
// known value, the local cluster wins, then the lowest cluster ID.
func (v ServiceView) app(key PortKey) AppProtocol {
	var decider *Service
	app := AppUnknown
	for i := range v.Declared {
		s := &v.Declared[i]
		if !v.merged(s) ||
			(decider != nil && compareOwners(v.Self, s.ClusterID, s.Cluster, decider.ClusterID, decider.Cluster) > 0) {
			continue
		}
		for _, p := range s.portsWithProtocols() {
			if p.key() != key.Port || p.Protocol != key.Protocol {
				continue
			}
			if known := ParseAppProtocol(p.AppProtocol); known != AppUnknown {
				decider = s
				app = known
			}
		}
	}
	return app
}

// portsWithProtocols returns the ports with their appProtocol, which a derived
// Service has only in its export.
func (s *Service) portsWithProtocols() []ServicePort {
	export, exported := s.Export()
	if !exported {
		return s.Ports
	}
	ports := make([]ServicePort, len(export.Ports))
	for i, p := range export.Ports {
		ports[i] = ServicePort{Name: p.Name, Protocol: p.Protocol, Port: p.Port, AppProtocol: p.AppProtocol}
	}
	return ports
}

// l4Affinity returns a frontend's affinity. "nearest" becomes a [Split] instead.
func l4Affinity(a Affinity) Affinity {
	if a == AffinityNearest {
		return AffinityNone
	}
	return a
}
