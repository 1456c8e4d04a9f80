package policy

import (
	"math"
	"slices"
)

// Set is all that policies say of a pod, with numbers for peers. It does not depend on
// who is such a peer, so a new identity changes no set. Pods of which the same is said
// share one.
type Set struct {
	ID      ID      `json:"id"`
	Matches []Match `json:"matches"`
	// Names are the peers that DNS says the addresses of.
	Names map[ID]Pattern `json:"names,omitempty"`
	// Peers are all of them.
	Peers map[ID]Peer `json:"-"`
}

// IDs that no set has: that of pods without a policy, and of those whose rules found no room.
const (
	NoSet ID = iota
	ClosedSet
)

// Anybody is the ID of the peer that all are. Outside is set in the IDs of peers that
// count for the world alone.
const (
	Anybody ID = 0
	Outside ID = 1
)

// Match is a rule of a set.
type Match struct {
	Direction Direction `json:"direction"`
	Peers     []ID      `json:"peers"`
	Ports     []Port    `json:"ports,omitempty"` // none has a name
	Effect    Effect    `json:"effect"`
	L7        *L7       `json:"l7,omitempty"`
}

// Effect is what some matching rules amount to. Effects are added in any order, which
// lets the kernel look each peer up by itself. See also datapath/bpf/lib/rules.h.
type Effect struct {
	// Admin and Baseline have the first rule of their tier: its action in the two low
	// bits, and above these a number that is higher for an earlier rule. 0: there is none.
	Admin    uint32 `json:"admin,omitempty"`
	Baseline uint32 `json:"baseline,omitempty"`
	Flags    uint32 `json:"flags,omitempty"`
}

// Flags of an Effect.
const (
	flagIsolated = 1 << iota
	flagAllow
	flagDeny
	flagNarrow // some things may be said
	flagDNS    // the proxy is to see the answers
	flagAuthenticated
)

func ranked(place int, a Action) uint32 { return (math.MaxUint32>>2-uint32(place))<<2 | uint32(a) }

// decides returns the action of a tier's first rule, if that ends the judging.
func decides(first uint32) (Action, bool) {
	return Action(first & 3), first != 0 && Action(first&3) != Pass
}

func (e Effect) add(more Effect) Effect {
	return Effect{max(e.Admin, more.Admin), max(e.Baseline, more.Baseline), e.Flags | more.Flags}
}

// outcome tells whether a connection is allowed, and whether only for what rules let be said.
func (e Effect) outcome(authenticated bool) (allowed, narrowed bool) {
	if action, ok := decides(e.Admin); ok {
		return action == Allow, false
	}
	switch {
	case e.Flags&flagDeny != 0, e.Flags&flagAuthenticated != 0 && !authenticated:
		return false, false
	case e.Flags&(flagAllow|flagNarrow) != 0:
		return true, e.Flags&(flagAllow|flagIsolated) == flagIsolated
	case e.Flags&flagIsolated != 0:
		return false, false
	}
	action, ok := decides(e.Baseline)
	return !ok || action == Allow, false
}

// Permit is what a set allows on a connection.
type Permit struct {
	Allowed bool
	// Only are the rules of which one has to allow what is said; none: anything may be.
	Only []*L7
	// DNS: it is to a name server whose answers count.
	DNS bool
}

// Allows tells whether something may be said.
func (p *Permit) Allows(said *Said) bool {
	for _, l7 := range p.Only {
		if l7.Allows(said) {
			return true
		}
	}
	return p.Allowed && len(p.Only) == 0
}

// Judge a connection with an end that is these peers.
func (s *Set) Judge(d Direction, peers []ID, protocol Protocol, port uint16, authenticated bool) Permit {
	var sum Effect
	var only []*L7
	for i := range s.Matches {
		m := &s.Matches[i]
		if m.Direction != d || !slices.ContainsFunc(m.Peers, func(id ID) bool { return id == Anybody || slices.Contains(peers, id) }) {
			continue
		}
		if len(m.Ports) > 0 && !slices.ContainsFunc(m.Ports, func(p Port) bool { return p.has(protocol, port) }) {
			continue
		}
		if sum = sum.add(m.Effect); m.L7 != nil {
			only = append(only, m.L7)
		}
	}
	allowed, narrowed := sum.outcome(authenticated)
	if !narrowed {
		only = nil
	}
	return Permit{allowed, only, sum.Flags&flagDNS != 0}
}

// NeedsProxy tells whether some connections are led through the node's proxy.
func (s *Set) NeedsProxy() bool {
	return slices.ContainsFunc(s.Matches, func(m Match) bool { return m.Effect.Flags&(flagNarrow|flagDNS) != 0 })
}
