package lb

import (
	"fmt"
	"net/netip"
	"slices"
)

// AnnotationL7External extends AnnotationL7 and mesh routes to a Service's node
// ports, external IPs and load balancer IPs.
const AnnotationL7External = "causeway.io/l7-external"

// l7External reports whether the proxy takes the connections to a declaration's
// external frontends. It cannot keep them on one node.
func (s *Service) l7External() bool {
	return s.Annotations[AnnotationL7External] == "true" && !s.ExternalLocal && !s.InternalLocal
}

// l7Target returns the L7 frontend that takes the connections to a port's external
// frontend at ip, or the zero value.
func (c *claims) l7Target(own *Service, p ServicePort, ip netip.Addr) netip.AddrPort {
	i := slices.IndexFunc(own.ClusterIPs, func(a netip.Addr) bool {
		return FamilyOf(a) == FamilyOf(ip)
	})
	if i < 0 || (!own.l7External() && !c.view.routesEverywhere(p)) || !c.isL7(p) {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(own.ClusterIPs[i], p.Port)
}

// l7ExternalProblem explains why AnnotationL7External is not in effect, or returns nil.
func (v ServiceView) l7ExternalProblem() *Problem {
	own := v.local()
	if own == nil || own.Annotations[AnnotationL7External] != "true" || own.l7External() {
		return nil
	}
	return &Problem{own.Cluster, "L7 for external clients", fmt.Sprintf("annotation %s has no effect with a Local "+
		"traffic policy: set externalTrafficPolicy and internalTrafficPolicy to Cluster", AnnotationL7External)}
}
