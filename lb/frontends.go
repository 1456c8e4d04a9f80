package lb

import (
	"fmt"
	"net/netip"
	"slices"
)

// claim is a frontend that a declaration asks for.
type claim struct {
	Frontend
	// reason why it can't be, and objection, the guard's; both "" if there is none.
	reason, objection string
}

// claims collects what the declarations of one service ask for.
type claims struct {
	view ServiceView
	l7   bool // the service is balanced at L7, as far as it is TCP
	l4   l4Options
	list []claim
}

// claims returns the frontends that the service asks for: each cluster IP of
// every cluster that takes part, with each port that any of them declares. A
// port that the IP's own cluster doesn't declare has the number that the lowest
// cluster ID gives it. Each leads to backends of its IP's family, and to those
// on this node alone if the own declaration wants that of internal traffic.
// Node ports and external IPs are the own declaration's alone; see publish. A
// headless declaration has nothing to connect to.
func (v ServiceView) claims(l7 bool, l4 l4Options, guard Guard) []claim {
	declared := v.byPrecedence()
	c := claims{view: v, l7: l7, l4: l4}
	for _, owner := range declared {
		if v.GlobalOnly && !owner.Global && !v.PolicyFrontends {
			continue // Only routes use it.
		}
		for _, ip := range owner.ClusterIPs {
			c.clusterIP(owner, ip, declared, v.objection(guard, owner, ip))
		}
		if owner.Cluster == v.Self && !owner.Headless && !v.GlobalOnly {
			c.publish(owner)
		}
	}
	return c.list
}

// byPrecedence returns the declarations that take part: the own cluster's, then
// the others by ID.
func (v ServiceView) byPrecedence() []*Service {
	declared := v.takingPart()
	slices.SortFunc(declared, func(a, b *Service) int {
		return compareOwners(v.Self, a.ClusterID, a.Cluster, b.ClusterID, b.Cluster)
	})
	return declared
}

// objection is what the guard has against a cluster IP; "" if nothing. It isn't
// asked about the own cluster's.
func (v ServiceView) objection(guard Guard, owner *Service, ip netip.Addr) string {
	if guard == nil || owner.Cluster == v.Self || v.declaresHere(ip) {
		return ""
	}
	reason := guard(owner.Cluster, ip)
	if reason == "" {
		return ""
	}
	return fmt.Sprintf("cluster IP %s: %s", ip, reason)
}

// declaresHere tells whether the own cluster gives the service that cluster IP.
func (v ServiceView) declaresHere(ip netip.Addr) bool {
	local := v.local()
	return local != nil && slices.Contains(local.ClusterIPs, ip)
}

// clusterIP adds a cluster IP with the ports of its owner, then with those that only others declare.
func (c *claims) clusterIP(owner *Service, ip netip.Addr, declared []*Service, objection string) {
	done := map[PortKey]bool{}
	add := func(s *Service) {
		for _, p := range s.Ports {
			key := portKey(s.Name, p, ip)
			if done[key] {
				continue
			}
			done[key] = true
			if key.Near = c.view.Near[key]; c.view.internalLocal() {
				key.NodeLocal, key.Near = true, Anywhere
			}
			f := c.frontend(owner, FrontendKey{Address: ip, Port: p.Port, Protocol: p.Protocol}, key)
			f.Routed = c.view.isParent(p)
			f.L7 = c.l7 && p.Protocol == TCP || f.Routed
			f.PolicyOnly = c.view.GlobalOnly && !owner.Global
			c.list = append(c.list, claim{Frontend: f, objection: objection})
		}
	}
	add(owner)
	for _, s := range byID(declared) {
		add(s)
	}
}

// publish adds what the own declaration says of clients outside of the cluster: its node ports at this node's addresses and its ports at external
// IPs, of the families that it has cluster IPs of. Each is two frontends. Sockets of processes on the node are clients within the
// cluster, as in Kubernetes, whatever is said of those outside: all backends serve them. L7 concerns cluster IPs alone.
func (c *claims) publish(own *Service) {
	families := own.families()
	add := func(ip netip.Addr, port uint16, p ServicePort, sources Sources, reason string) {
		target := portKey(own.Name, p, ip)
		target.Near = c.view.Near[target]
		inside := c.frontend(own, FrontendKey{Address: ip, Port: port, Protocol: p.Protocol}, target)
		if own.ExternalLocal {
			target.NodeLocal, target.Near = true, Anywhere
		}
		outside := c.frontend(own, inside.FrontendKey, target)
		outside.Outside, outside.Sources, outside.Maglev = true, sources, c.l4.maglev
		c.list = append(c.list, claim{Frontend: inside, reason: reason})
		if !ip.IsLoopback() {
			c.list = append(c.list, claim{Frontend: outside, reason: reason})
		}
	}
	for _, p := range own.Ports {
		for _, ip := range c.view.NodeAddresses {
			if p.isAnsweredAt(ip) && slices.Contains(families, FamilyOf(ip)) {
				add(ip, p.NodePort, p, "", "")
			}
		}
		for _, ip := range own.ExternalIPs {
			sources, reason := Sources(""), ""
			if slices.Contains(own.RestrictedIPs, ip) {
				sources = own.sourcesAt(ip)
			}
			if !slices.Contains(families, FamilyOf(ip)) {
				reason = fmt.Sprintf("external IP %s: the service has no %s cluster IP, so it has no backends of that family; add the family to its ipFamilies", ip, FamilyOf(ip))
			}
			add(ip, p.Port, p, sources, reason)
		}
	}
}

// isAnsweredAt tells whether the port is a node port at that address of the node.
func (p ServicePort) isAnsweredAt(ip netip.Addr) bool {
	if p.NodePort == 0 || !p.NodeAddress.IsValid() {
		return p.NodePort != 0
	}
	return p.NodeAddress == ip || p.NodeAddress.IsUnspecified() && FamilyOf(p.NodeAddress) == FamilyOf(ip)
}

// frontend returns what leads to a port, as the service's attributes are.
func (c *claims) frontend(owner *Service, key FrontendKey, target PortKey) Frontend {
	f := Frontend{
		FrontendKey: key, ServicePort: target, Cluster: owner.Cluster, ClusterID: owner.ClusterID,
		Affinity: c.l4.affinity, SessionAffinity: c.view.sessionAffinity(),
	}
	if !target.NodeLocal {
		f.Split = c.l4.split
	}
	return f
}
