package lb

import (
	"net/netip"
	"slices"
)

// Cilium takes another cluster's pod at a node port or an external IP for that pod's node, so
// rules that deny it would not hold. This file gives them frontends for only these pods.

// hasPeerPorts reports whether a declaration gets such frontends.
func (v ServiceView) hasPeerPorts(s *Service) bool {
	if !v.PeerPorts || s.Cluster != v.Self || s.Headless {
		return false
	}
	return slices.ContainsFunc(s.Ports, func(p ServicePort) bool {
		return len(v.peerPorts(s, p)) > 0
	})
}

// peerPorts returns where those pods reach a port.
func (v ServiceView) peerPorts(s *Service, p ServicePort) (all []netip.AddrPort) {
	for _, ip := range v.NodeAddresses {
		if p.hasNodePortAt(ip) {
			all = append(all, netip.AddrPortFrom(ip, p.NodePort))
		}
	}
	for _, ip := range s.ExternalIPs {
		all = append(all, netip.AddrPortFrom(ip, p.Port))
	}

	return slices.DeleteFunc(all, func(at netip.AddrPort) bool {
		return !slices.Contains(s.families(), FamilyOf(at.Addr()))
	})
}

// publishToPeers adds those frontends where publish has added no external one. A port that is left
// to Cilium needs one too, because the datapath refuses these pods at a port that has none yet.
func (c *claims) publishToPeers(own *Service) {
	for _, p := range own.Ports {
		if c.view.Restricts(p.key()) { // Only the proxy may reach its backends.
			continue
		}

		for _, at := range c.view.peerPorts(own, p) {
			key := FrontendKey{
				Address: at.Addr(), Port: at.Port(), Protocol: p.Protocol, Outside: true,
			}
			i := slices.IndexFunc(c.list, func(other claim) bool {
				return other.FrontendKey == key
			})
			if i < 0 {
				i = len(c.list)
				c.list = append(c.list, claim{Frontend: c.peerFrontend(own, p, key)})
			}

			// Any backend that Causeway chose, even in another cluster, would be reached past Envoy's filters.
			if f := &c.list[i]; slices.Contains(own.EnvoyPorts, p.Port) && !f.L7Target.IsValid() {
				f.Routed = true
				f.PolicyOnly = true
			}
		}
	}
}

// peerFrontend returns one of those frontends. Topology does not narrow its backends, because the
// datapath must see every pod that Cilium could choose.
func (c *claims) peerFrontend(own *Service, p ServicePort, key FrontendKey) Frontend {
	target := portKey(own.Name, p, key.Address)
	target.NodeLocal = own.ExternalLocal

	f := c.frontend(own, key, target)
	f.Delegates = true
	f.PolicyOnly = true
	if key.Port == p.Port && slices.Contains(own.RestrictedIPs, key.Address) {
		f.Sources = own.sourcesAt(key.Address)
	}
	return f
}
