package policy

import (
	"math"
	"slices"
)

// Set holds a pod's compiled rules. It refers to peers by ID, regardless of
// which identities match them, so a new identity does not change it. Pods with
// the same rules share a Set.
type Set struct {
	ID      ID      `json:"id"`
	Matches []Match `json:"matches"`
	// Names holds the FQDN peers.
	Names map[ID]Pattern `json:"names,omitempty"`
	// Peers holds all peers.
	Peers map[ID]Peer `json:"-"`
}

// Reserved set IDs, for pods without a policy and for pods whose rules do not
// fit in the BPF maps.
const (
	NoSet ID = iota
	ClosedSet
)

// Anybody is the ID of the wildcard peer. Outside is a bit in the IDs of peers
// that match only external addresses.
const (
	Anybody ID = 0
	Outside ID = 1
)

const (
	// ownNode is the only peer that the datapath looks up for ingress from the pod's
	// own node. Any entry denies.
	ownNode ID = 6
	// CarriedPeer matches in every connection with [Connection.Carried].
	CarriedPeer ID = 8
	firstHashed ID = 10
)

// Match is a compiled rule.
type Match struct {
	Direction Direction `json:"direction"`
	Peers     []ID      `json:"peers"`
	Ports     []Port    `json:"ports,omitempty"` // named ports are resolved
	Effect    Effect    `json:"effect"`
	L7        *L7       `json:"l7,omitempty"`
}

func (m *Match) hasPort(protocol Protocol, port uint16) bool {
	return len(m.Ports) == 0 || slices.ContainsFunc(m.Ports, func(p Port) bool { return p.has(protocol, port) })
}

// Effect is the combined result of matching rules. Effects combine in any
// order, so the datapath can look up each peer separately. See
// datapath/bpf/lib/policy_rules.h.
type Effect struct {
	// Admin and Baseline encode the first matching rule of their tier, or 0 for
	// none. The two low bits are its action, and the rest is a rank that is
	// higher for earlier rules.
	Admin    uint32 `json:"admin,omitempty"`
	Baseline uint32 `json:"baseline,omitempty"`
	Flags    uint32 `json:"flags,omitempty"`
}

// Flags of an Effect.
const (
	flagIsolated = 1 << iota
	flagAllow
	flagDeny
	flagNarrow // allowed subject to L7 rules
	flagDNS    // the proxy must see the DNS responses
	flagAuthenticated
	// With flagAllow in egress rules, these say how the peer matches. A rule for a
	// name does not lift the L7 rules of other names at its address.
	flagByName
	flagByAddress
	// The port has a [Guard], and the guard lists the peer.
	flagGuarded
	flagDirect
)

func ranked(place int, a Action) uint32 { return (math.MaxUint32>>2-uint32(place))<<2 | uint32(a) }

// finalAction returns the action of a tier's first rule, if that ends the evaluation.
func finalAction(first uint32) (Action, bool) {
	return Action(first & 3), first != 0 && Action(first&3) != Pass
}

func (e Effect) add(more Effect) Effect {
	return Effect{max(e.Admin, more.Admin), max(e.Baseline, more.Baseline), e.Flags | more.Flags}
}

// Denies reports whether e is that of a deny rule.
func (e Effect) Denies() bool {
	return e.Flags&flagDeny != 0 || Action(e.Admin&3) == Deny || Action(e.Baseline&3) == Deny
}

// outcome reports whether a connection is allowed, and whether L7 rules restrict it.
func (e Effect) outcome(authenticated bool) (allowed, narrowed bool) {
	if action, ok := finalAction(e.Admin); ok {
		return action == Allow, false
	}
	switch {
	case e.Flags&flagDeny != 0, e.Flags&flagAuthenticated != 0 && !authenticated:
		return false, false
	case e.Flags&(flagAllow|flagNarrow) != 0:
		lifted := e.Flags&flagAllow != 0 && e.Flags&(flagByName|flagByAddress) != flagByName
		return true, !lifted && e.Flags&(flagNarrow|flagIsolated) == flagNarrow|flagIsolated
	case e.Flags&flagIsolated != 0:
		return false, false
	}
	action, ok := finalAction(e.Baseline)
	return !ok || action == Allow, false
}

// Permit is a Set's decision for a connection.
type Permit struct {
	Allowed bool
	// Only lists L7 rules, one of which must match. If empty, any content is
	// allowed. At an address with several names, see [Permit.For].
	Only []*L7
	// DNS marks a connection to a DNS server whose responses feed FQDN rules.
	DNS bool

	shared *sharing // nil unless the rules depend on the name
}

// Allows reports whether the content is allowed.
func (p *Permit) Allows(content *Said) bool {
	only := p.For(content).Only
	if len(only) == 0 {
		return p.Allowed
	}
	return allowing(only, content) >= 0
}

// Judge evaluates a connection whose other end matches the given peers.
func (s *Set) Judge(d Direction, peers []ID, protocol Protocol, port uint16, authenticated bool) Permit {
	var sum Effect
	var only []*L7
	var grants []grant
	for i := range s.Matches {
		m := &s.Matches[i]
		if m.Direction != d || !slices.ContainsFunc(m.Peers, func(id ID) bool { return id == Anybody || slices.Contains(peers, id) }) {
			continue
		}
		if !m.hasPort(protocol, port) {
			continue
		}
		sum = sum.add(m.Effect)
		if m.L7 != nil {
			only = append(only, m.L7)
		}
		if m.L7 != nil || m.Effect.Flags&flagByName != 0 {
			grants = append(grants, grant{m.L7, s.namesOf(m, peers)})
		}
	}
	allowed, narrowed := sum.outcome(authenticated)
	permit := Permit{Allowed: allowed, DNS: sum.Flags&flagDNS != 0}
	if narrowed {
		permit.Only = only
		if shared := (sharing{grants, protocol == TCP}); shared.ambiguous() {
			permit.shared = &shared
		}
	}
	return permit
}

// namesOf returns grant.names for a match.
func (s *Set) namesOf(m *Match, peers []ID) (names []Pattern) {
	for _, id := range m.Peers {
		if id != Anybody && !slices.Contains(peers, id) {
			continue
		}
		if s.Names[id] == "" || m.Direction == Ingress {
			return nil
		}
		names = append(names, s.Names[id])
	}
	return names
}

// NeedsProxy reports whether the set redirects any connections to the proxy.
func (s *Set) NeedsProxy() bool {
	return slices.ContainsFunc(s.Matches, func(m Match) bool { return m.Effect.Flags&(flagNarrow|flagDNS) != 0 })
}
