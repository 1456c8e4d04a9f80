package policy

import (
	"maps"
	"net/netip"
	"slices"

	"causeway/identity"
)

// The gateway proxy is a subject too, but its clients may be known only from a PROXY
// header or X-Forwarded-For, so the datapath cannot enforce its rules. It may not open
// the BPF maps either. The agent therefore sends it what the maps would have.

// SelectsGateways reports whether the policy applies to gateway proxies.
func (p *Policy) SelectsGateways() bool {
	return slices.ContainsFunc(p.Specs, func(s Spec) bool { return s.Gateways })
}

// GatewayRules are the compiled policies of a gateway proxy.
type GatewayRules struct {
	// Audited also includes the policies in audit mode. Each is nil without any policy.
	Enforced *Set `json:"enforced,omitempty"`
	Audited  *Set `json:"audited,omitempty"`
	// Blocks has those peers of both that match by address.
	Blocks map[ID]Peer `json:"blocks,omitempty"`
}

// IsEmpty reports whether everything is allowed.
func (r *GatewayRules) IsEmpty() bool { return r.Enforced == nil && r.Audited == nil }

// Equal reports whether both have the same sets.
func (r *GatewayRules) Equal(other *GatewayRules) bool {
	same := func(a, b *Set) bool { return a == b || (a != nil && b != nil && a.ID == b.ID) }
	return same(r.Enforced, other.Enforced) && same(r.Audited, other.Audited)
}

// PeerNode replaces the identity of another cluster's node in a [GatewayUpdate]. Its pods reach a
// gateway with its IP, so a rule that denies any pod denies it too.
const PeerNode = identity.MaxReserved

// GatewayUpdate changes a [GatewayView].
type GatewayUpdate struct {
	// Rules come with all Identities, because they need each other's peer IDs.
	Rules *GatewayRules `json:"rules,omitempty"`
	// Identities has the peers that each identity matches.
	Identities map[identity.Number][]ID `json:"identities,omitempty"`
	// Addresses and Gone change the identities of the mesh's addresses.
	Addresses map[netip.Prefix]identity.Number `json:"addresses,omitempty"`
	Gone      []netip.Prefix                   `json:"gone,omitempty"`
}

// GatewayView evaluates a gateway proxy's connections. The zero value allows them all.
// A node therefore starts the proxy only once it has read the policies, and a running proxy
// keeps the last ones.
type GatewayView struct {
	rules      GatewayRules
	blocks     *Index
	identities map[identity.Number][]ID
	addresses  map[netip.Prefix]identity.Number
	// stale has the addresses that were not sent again since Relist.
	stale map[netip.Prefix]identity.Number
}

// InUse reports whether any policy applies.
func (g *GatewayView) InUse() bool { return !g.rules.IsEmpty() }

// Apply applies an update.
func (g *GatewayView) Apply(u *GatewayUpdate) {
	if u.Rules != nil && u.Rules.IsEmpty() {
		*g = GatewayView{}
		return
	}

	// With the same rules, the identities that a restarted agent lacks so far stay valid.
	if g.identities == nil || (u.Rules != nil && !u.Rules.Equal(&g.rules)) {
		g.identities = map[identity.Number][]ID{}
	}
	if u.Rules != nil {
		g.rules, g.blocks = *u.Rules, NewIndex(u.Rules.Blocks)
	}
	maps.Copy(g.identities, u.Identities)

	if g.addresses == nil {
		g.addresses = map[netip.Prefix]identity.Number{}
	}
	for prefix, n := range u.Addresses {
		g.addresses[prefix] = n
		delete(g.stale, prefix)
	}
	for _, prefix := range u.Gone {
		delete(g.addresses, prefix)
	}
}

// Relist announces that all addresses will be sent again.
func (g *GatewayView) Relist() { g.stale = maps.Clone(g.addresses) }

// Prune removes the addresses that were not.
func (g *GatewayView) Prune() {
	for prefix := range g.stale {
		delete(g.addresses, prefix)
	}
	g.stale = nil
}

// GatewayClient is the client of a listener.
type GatewayClient struct {
	// Peer is the source of the connection, and Address the client that it speaks for,
	// if it is a trusted proxy. Otherwise they are equal.
	Peer, Address netip.Addr
}

// GatewayPermits are the decisions of the enforced policies, and of all policies.
type GatewayPermits struct{ Enforced, Audited Permit }

// Ingress evaluates a client at a listener's port.
func (g *GatewayView) Ingress(c GatewayClient, port uint16) GatewayPermits {
	n := g.identityAt(c.Peer)
	peers := g.peersOf(n, c.Peer)
	if n == identity.Host {
		peers = []ID{ownNode}
	}
	if n == PeerNode {
		peers = append(peers, Peer{Kind: Stranger}.id())
	}

	return g.each(func(s *Set) Permit {
		switch {
		case n != identity.World && s.deniesByName(peers, port):
			return Permit{} // A header must not get a pod past a deny rule.
		case c.Address != c.Peer:
			// Nor does a header prove that the client is a pod or a node.
			return s.Judge(Ingress, g.peersOf(identity.World, c.Address), TCP, port, false)
		case n == identity.Host:
			return Permit{Allowed: true}
		}
		return s.Judge(Ingress, peers, TCP, port, false)
	})
}

// Egress evaluates a connection to a backend.
func (g *GatewayView) Egress(backend netip.AddrPort) GatewayPermits {
	peers := g.peersOf(g.identityAt(backend.Addr()), backend.Addr())
	return g.each(func(s *Set) Permit { return s.Judge(Egress, peers, TCP, backend.Port(), false) })
}

func (g *GatewayView) each(judge func(*Set) Permit) GatewayPermits {
	permits := GatewayPermits{Permit{Allowed: true}, Permit{Allowed: true}}
	if g.rules.Enforced != nil {
		permits.Enforced = judge(g.rules.Enforced)
	}
	if g.rules.Audited != nil {
		permits.Audited = judge(g.rules.Audited)
	}
	return permits
}

// identityAt returns the identity of the longest prefix that contains an address.
func (g *GatewayView) identityAt(a netip.Addr) identity.Number {
	for length := a.BitLen(); length > 0; length-- {
		if n, ok := g.addresses[netip.PrefixFrom(a, length).Masked()]; ok {
			return n
		}
	}
	return identity.World
}

func (g *GatewayView) peersOf(n identity.Number, a netip.Addr) []ID {
	if !g.InUse() {
		return nil
	}

	if n == PeerNode {
		n = identity.RemoteNode
	}

	byIdentity, known := g.identities[n]
	if !known {
		byIdentity = g.identities[identity.Unknown]
	}

	byAddress := g.blocks.At(netip.PrefixFrom(a, a.BitLen()))
	if n != identity.World {
		byAddress = slices.DeleteFunc(byAddress, func(id ID) bool { return id&Outside != 0 })
	}
	return append(byAddress, byIdentity...)
}

// deniesByName reports whether an ingress deny rule names one of the peers.
func (s *Set) deniesByName(peers []ID, port uint16) bool {
	isNamed := func(id ID) bool { return slices.Contains(peers, id) }
	return slices.ContainsFunc(s.Matches, func(m Match) bool {
		return m.Direction == Ingress && m.Effect.Denies() && m.hasPort(TCP, port) && slices.ContainsFunc(m.Peers, isNamed)
	})
}

// AdmitsGatewayUDP reports whether the enforced policies admit every client at a UDP listener's port.
// No proxy sees its packets, so it can serve only all or none.
func AdmitsGatewayUDP(policies []*Policy, port uint16) bool {
	c := &Connection{To: End{Kind: Gateway}, Protocol: UDP, Port: port}
	rules, isolating := rulesOf(Enforced(policies), &c.To, Ingress)
	rules = slices.DeleteFunc(rules, func(r Cited) bool { return !r.hasPort(c) })

	restricts := func(r Cited) bool { return r.Action == Deny || r.Authenticated }
	isEveryone := func(p Peer) bool { return p.Any || p.Kind == World }
	admitsAll := func(r Cited) bool { return r.L7 == nil && slices.ContainsFunc(r.Peers, isEveryone) }
	return !slices.ContainsFunc(rules, restricts) && (len(isolating) == 0 || slices.ContainsFunc(rules, admitsAll))
}
