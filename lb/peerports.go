package lb

import (
	"net/netip"
	"slices"
	"strings"
)

// Cilium takes another cluster's pod at a node port for that pod's node, so rules that
// deny it would not hold. This file gives those ports frontends for only these pods.

// hasPeerPorts reports whether a declaration gets such frontends.
func (v ServiceView) hasPeerPorts(s *Service) bool {
	if !v.PeerPorts || s.Cluster != v.Self || s.Headless || isForCiliumEnvoy(s) {
		return false
	}
	return slices.ContainsFunc(s.Ports, func(p ServicePort) bool { return len(v.atNode(s, p)) > 0 })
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

// atNode returns where this node's addresses serve a port. An external IP with source
// ranges is left out, because those do not apply in the tunnel.
func (v ServiceView) atNode(s *Service, p ServicePort) (all []netip.AddrPort) {
	for _, ip := range v.NodeAddresses {
		if !slices.Contains(s.families(), FamilyOf(ip)) {
			continue
		}
		if p.hasNodePortAt(ip) {
			all = append(all, netip.AddrPortFrom(ip, p.NodePort))
		}
		if slices.Contains(s.ExternalIPs, ip) && !slices.Contains(s.RestrictedIPs, ip) {
			all = append(all, netip.AddrPortFrom(ip, p.Port))
		}
	}
	return all
}

// publishToPeers adds those frontends where publish has added no external one.
func (c *claims) publishToPeers(own *Service) {
	for _, p := range own.Ports {
		if c.view.Restricts(p.key()) { // Only the proxy may reach its backends.
			continue
		}

		for _, at := range c.view.atNode(own, p) {
			key := FrontendKey{Address: at.Addr(), Port: at.Port(), Protocol: p.Protocol, Outside: true}
			if slices.ContainsFunc(c.list, func(other claim) bool { return other.FrontendKey == key }) {
				continue
			}

			target := portKey(own.Name, p, key.Address)
			if own.ExternalLocal {
				target.NodeLocal = true
			} else {
				target.Near = c.view.near(target, false)
			}

			f := c.frontend(own, key, target)
			f.Delegates, f.PolicyOnly = true, true
			c.list = append(c.list, claim{Frontend: f})
		}
	}
}
