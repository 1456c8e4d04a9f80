package lb

import (
	"net/netip"
	"slices"
	"strings"
)

// Cilium takes another cluster's pod at a node port or an external IP for that pod's node, so
// rules that deny it would not hold. This file gives them frontends for only these pods.

// hasPeerPorts reports whether a declaration gets such frontends.
func (v ServiceView) hasPeerPorts(s *Service) bool {
	if !v.PeerPorts || s.Cluster != v.Self || s.Headless || isForCiliumEnvoy(s) {
		return false
	}
	return slices.ContainsFunc(s.Ports, func(p ServicePort) bool { return len(v.peerPorts(s, p)) > 0 })
}

// isForCiliumEnvoy reports whether Cilium leads a Service's connections to its Envoy,
// which must keep them. The names are those of its Ingress and Gateway controllers.
func isForCiliumEnvoy(s *Service) bool {
	if value, asked := s.Annotations[AnnotationL7]; asked && value != "disabled" && !s.Global {
		return true
	}
	name := s.Name.Name
	return name == "cilium-ingress" || strings.HasPrefix(name, "cilium-ingress-") || strings.HasPrefix(name, "cilium-gateway-")
}

// peerPorts returns where those pods reach a port. An address of this node with source ranges
// is left out, because those do not apply in the tunnel.
func (v ServiceView) peerPorts(s *Service, p ServicePort) (all []netip.AddrPort) {
	for _, ip := range v.NodeAddresses {
		if p.hasNodePortAt(ip) {
			all = append(all, netip.AddrPortFrom(ip, p.NodePort))
		}
	}
	for _, ip := range s.ExternalIPs {
		if !slices.Contains(v.NodeAddresses, ip) || !slices.Contains(s.RestrictedIPs, ip) {
			all = append(all, netip.AddrPortFrom(ip, p.Port))
		}
	}

	return slices.DeleteFunc(all, func(at netip.AddrPort) bool { return !slices.Contains(s.families(), FamilyOf(at.Addr())) })
}

// publishToPeers adds those frontends where publish has added no external one.
func (c *claims) publishToPeers(own *Service) {
	for _, p := range own.Ports {
		if c.view.Restricts(p.key()) { // Only the proxy may reach its backends.
			continue
		}

		for _, at := range c.view.peerPorts(own, p) {
			key := FrontendKey{Address: at.Addr(), Port: at.Port(), Protocol: p.Protocol, Outside: true}
			if slices.ContainsFunc(c.list, func(other claim) bool { return other.FrontendKey == key }) {
				continue
			}

			// Topology does not narrow the backends, because the datapath must see every pod that Cilium could choose.
			target := portKey(own.Name, p, key.Address)
			target.NodeLocal = own.ExternalLocal

			f := c.frontend(own, key, target)
			f.Delegates, f.PolicyOnly = true, true
			if at.Port() == p.Port && slices.Contains(own.RestrictedIPs, at.Addr()) {
				f.Sources = own.sourcesAt(at.Addr())
			}
			c.list = append(c.list, claim{Frontend: f})
		}
	}
}
