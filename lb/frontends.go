package lb

import (
	"fmt"
	"net/netip"
	"slices"

	"causeway/internal/l4"
)

// claim is a frontend that a declaration requests.
type claim struct {
	Frontend
	// reason explains why the frontend is invalid, and guardReason why the guard
	// rejects it. Both are usually "".
	reason, guardReason string
}

// claims collects the frontends that one service's declarations request.
type claims struct {
	view ServiceView
	l7   bool // the service's TCP ports are balanced at L7
	l4   l4Options
	list []claim
	// withheld caches the result of view.Withheld.
	withheld []Withheld
}

// claims returns the service's requested frontends: every merged cluster's cluster
// IPs, combined with every port that any of them declares. If an IP's cluster does
// not declare a port, the lowest cluster ID supplies its number. A frontend uses
// backends of its IP's family, and only those on this node if the local
// internalTrafficPolicy is Local. Node ports and external IPs come only from the
// local declaration; see publish. Headless declarations have no frontends.
func (v ServiceView) claims(l7 bool, l4 l4Options, guard Guard) []claim {
	declared := v.byPrecedence()
	c := claims{view: v, l7: l7, l4: l4, withheld: v.Withheld()}
	for _, owner := range declared {
		if !v.serves(owner) && !v.PolicyFrontends {
			continue // Only routes use it.
		}
		for _, ip := range owner.ClusterIPs {
			c.clusterIP(owner, ip, declared, v.guardReason(guard, owner, ip))
		}
		if owner.Cluster == v.Self {
			c.publish(owner)
			c.closeUnexposed(owner)
		}
	}

	if own := v.local(); own != nil && v.hasPeerPorts(own) {
		c.publishToPeers(own)
	}
	return c.list
}

// byPrecedence returns the merged declarations: the local cluster's first, then
// the others by ID.
func (v ServiceView) byPrecedence() []*Service {
	declared := v.participants()
	slices.SortFunc(declared, func(a, b *Service) int {
		return compareOwners(v.Self, a.ClusterID, a.Cluster, b.ClusterID, b.Cluster)
	})
	return declared
}

// guardReason returns the guard's reason to reject a cluster IP, or "". The local
// cluster's IPs are exempt.
func (v ServiceView) guardReason(guard Guard, owner *Service, ip netip.Addr) string {
	if guard == nil || owner.Cluster == v.Self || v.isLocalIP(ip) {
		return ""
	}
	reason := guard(owner.Cluster, ip)
	if reason == "" {
		return ""
	}
	return fmt.Sprintf("cluster IP %s: %s", ip, reason)
}

// isLocalIP reports whether ip is a cluster IP of the local declaration.
func (v ServiceView) isLocalIP(ip netip.Addr) bool {
	local := v.local()
	return local != nil && slices.Contains(local.ClusterIPs, ip)
}

// clusterIP adds frontends for a cluster IP: first for its owner's ports, then
// for ports that only other clusters declare.
func (c *claims) clusterIP(owner *Service, ip netip.Addr, declared []*Service, guardReason string) {
	done := map[PortKey]bool{}
	add := func(s *Service) {
		for _, p := range s.Ports {
			key := portKey(s.Name, p, ip)
			if done[key] {
				continue
			}
			done[key] = true
			f := c.frontend(owner, FrontendKey{Address: ip, Port: p.Port, Protocol: p.Protocol}, c.internalTarget(key, p))
			f.L7, f.PolicyOnly = c.isL7(p), !c.view.serves(owner)
			f.Routed, f.Draining = f.L7 && c.view.isParent(p), c.isDraining(p)
			f.Restricted, f.Closed = c.view.Restricts(p.key()), c.view.whyClosed(p)
			f.Encrypted = f.L7 && c.view.isEncrypted(p)
			c.list = append(c.list, claim{Frontend: f, guardReason: guardReason})
		}
	}
	add(owner)
	for _, s := range byID(declared) {
		add(s)
	}
}

// internalTarget returns the subset of a port's backends that its cluster IPs use.
func (c *claims) internalTarget(key PortKey, p ServicePort) PortKey {
	key.Near = c.view.near(key, c.isL7(p))
	if c.view.internalLocal() {
		key.NodeLocal = true
		key.Near = Anywhere
	}
	return key
}

// isL7 reports whether the proxy serves a port's connections, if only the open ones.
func (c *claims) isL7(p ServicePort) bool {
	return (c.wantsL7(p) && c.view.whyClosed(p) == "") || c.isDraining(p)
}

func (c *claims) wantsL7(p ServicePort) bool {
	return (c.l7 && p.Protocol == l4.TCP) || c.view.isParent(p)
}

// isDraining reports whether a port has left L7, but may have connections through
// the proxy. A restricted port has no L4 for the new ones.
func (c *claims) isDraining(p ServicePort) bool {
	wasProxied := p.Protocol == l4.TCP && slices.Contains(c.view.Proxied, p.Port)
	return wasProxied && !c.wantsL7(p) && !c.view.Restricts(p.key())
}

// publish adds the local declaration's external frontends: node ports at this
// node's addresses, and service ports at external IPs, in the families of its
// cluster IPs. Each gets one frontend for external clients and one for sockets
// on the node. As in Kubernetes, those sockets count as in-cluster clients and
// ignore externalTrafficPolicy. L7 applies only with AnnotationL7External or
// AllFrontends.
func (c *claims) publish(own *Service) {
	families := own.families()
	add := func(ip netip.Addr, port uint16, p ServicePort, sources Sources, reason string) {
		target := portKey(own.Name, p, ip)
		local := own.ExternalLocal
		if c.view.routesEverywhere(p) { // The proxy serves it as the cluster IP.
			target = c.internalTarget(target, p)
			local = false
		} else {
			target.Near = c.view.near(target, c.l7Target(own, p, ip).IsValid())
		}
		inside := c.frontend(own, FrontendKey{Address: ip, Port: port, Protocol: p.Protocol}, target)
		if local {
			target.NodeLocal = true
			target.Near = Anywhere
		}
		outside := c.frontend(own, inside.FrontendKey, target)
		outside.Outside = true
		outside.Sources = sources
		outside.Maglev = c.l4.maglev
		inside.L7Target = c.l7Target(own, p, ip)
		inside.Restricted, inside.Closed = c.view.Restricts(p.key()), c.view.whyClosed(p)
		outside.L7Target = inside.L7Target
		outside.Restricted = inside.Restricted
		outside.Closed = inside.Closed
		inside.Encrypted = inside.L7Target.IsValid() && c.view.isEncrypted(p)
		outside.Encrypted = inside.Encrypted
		inside.Draining = inside.L7Target.IsValid() && c.isDraining(p)
		outside.Draining = inside.Draining
		outside.Delegates = c.view.GlobalOnly && !outside.Restricted
		c.list = append(c.list, claim{Frontend: inside, reason: reason})
		if !ip.IsLoopback() && (c.isDraining(p) || !(outside.Delegates && local)) {
			c.list = append(c.list, claim{Frontend: outside, reason: reason})
		}
	}
	for _, p := range own.Ports {
		// External clients' open connections to the proxy need their frontend.
		keptForDrain := c.view.GlobalExternal && !own.Headless && c.isDraining(p)
		if !c.view.publishes(own, p) && !keptForDrain {
			continue
		}

		for _, ip := range c.view.NodeAddresses {
			if p.hasNodePortAt(ip) && slices.Contains(families, FamilyOf(ip)) {
				add(ip, p.NodePort, p, "", "")
			}
		}

		for _, ip := range own.ExternalIPs {
			sources := Sources("")
			reason := ""
			if slices.Contains(own.RestrictedIPs, ip) {
				sources = own.sourcesAt(ip)
			}
			if !slices.Contains(families, FamilyOf(ip)) {
				reason = fmt.Sprintf("external IP %s: the service has no %s cluster IP, "+
					"so it has no backends of that family; add the family to its ipFamilies",
					ip, FamilyOf(ip))
			}
			add(ip, p.Port, p, sources, reason)
		}
	}
}

// hasNodePortAt reports whether p has a node port that is served at the node
// address ip.
func (p ServicePort) hasNodePortAt(ip netip.Addr) bool {
	if p.NodePort == 0 || !p.NodeAddress.IsValid() {
		return p.NodePort != 0
	}
	return p.NodeAddress == ip || (p.NodeAddress.IsUnspecified() && FamilyOf(p.NodeAddress) == FamilyOf(ip))
}

// frontend returns a frontend for target with the service's settings.
func (c *claims) frontend(owner *Service, key FrontendKey, target PortKey) Frontend {
	f := Frontend{
		FrontendKey: key, ServicePort: target, Cluster: owner.Cluster, ClusterID: owner.ClusterID,
		Affinity: c.l4.affinity, SessionAffinity: c.view.sessionAffinity(),
		Withheld: withheldClusters(c.withheld, target.Port),
	}
	if !target.NodeLocal {
		f.Split = c.view.splitOf(&c.l4, target)
	}
	return f
}
