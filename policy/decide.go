package policy

import (
	"cmp"
	"slices"
)

// Connection is one that is to be judged.
type Connection struct {
	From, To End
	Protocol Protocol
	Port     uint16 // of To, or ICMP's type
	// Authenticated: it is between pods of one node, or of two with WireGuard between them.
	Authenticated bool
	// Said is what is said on it; nil: that is not asked.
	Said *Said
}

// ends returns whose policies judge in a direction, and the other.
func (c *Connection) ends(d Direction) (subject, peer *End) {
	if d == Ingress {
		return &c.To, &c.From
	}
	return &c.From, &c.To
}

// Reason for a verdict.
type Reason uint8

const (
	NoPod           Reason = iota // policies are about pods and nodes
	OwnNode                       // a node always reaches its pods
	Open                          // nothing says otherwise
	ByRule                        // see Verdict.By
	Isolated                      // no rule allows it
	Unauthenticated               // the rule wants authentication
	NotSaid                       // the rules allow other things to be said
)

// Verdict on one side of a connection.
type Verdict struct {
	Allowed bool
	Reason  Reason
	// By are the rules that decide. There are several only if each allows some things
	// to be said.
	By []Cited
	// Isolating are the policies that isolate the pod, and Near the rules that nearly
	// allow the connection; both of the Reason Isolated.
	Isolating []*Policy
	Near      []Miss
	ofNode    bool
}

// Cited is a rule of a policy.
type Cited struct {
	Policy *Policy
	*Rule
}

// Decide judges one side of a connection by resolved policies, audited or not. It is
// what everything else has to agree with, so it is plain and not fast.
func Decide(policies []*Policy, d Direction, c *Connection) (v Verdict) {
	subject, peer := c.ends(d)
	defer func() { v.ofNode = subject.Kind == Host }()
	switch {
	case subject.Kind != Pod && subject.Kind != Host:
		return Verdict{Allowed: true, Reason: NoPod}
	case d == Ingress && peer.Kind == Host:
		return Verdict{Allowed: true, Reason: OwnNode}
	}
	rules, isolating := rulesOf(policies, subject, d)
	var matching [Baseline + 1][]Cited
	for _, r := range rules {
		if r.hasPeer(peer) && r.hasPort(c) {
			matching[r.Policy.Tier] = append(matching[r.Policy.Tier], r)
		}
	}
	if admin := matching[Admin]; len(admin) > 0 && admin[0].Action != Pass {
		return by(admin[0])
	}
	if len(matching[Network]) > 0 {
		return union(matching[Network], len(isolating) > 0, c)
	}
	if len(isolating) > 0 {
		return Verdict{Reason: Isolated, Isolating: isolating, Near: nearest(rules, peer, c)}
	}
	if baseline := matching[Baseline]; len(baseline) > 0 && baseline[0].Action != Pass {
		return by(baseline[0])
	}
	return Verdict{Allowed: true, Reason: Open}
}

func by(r Cited) Verdict { return Verdict{Allowed: r.Action == Allow, Reason: ByRule, By: []Cited{r}} }

// union decides by the matching rules of tier Network, whose order means nothing.
func union(matching []Cited, isolated bool, c *Connection) Verdict {
	for _, r := range matching {
		if r.Action == Deny {
			return by(r)
		}
	}
	for _, r := range matching {
		if r.Authenticated && !c.Authenticated {
			return Verdict{Reason: Unauthenticated, By: []Cited{r}}
		}
	}
	for _, r := range matching {
		if r.L7 == nil || c.Said != nil && r.L7.Allows(c.Said) {
			return by(r)
		}
	}
	switch {
	case !isolated:
		return Verdict{Allowed: true, Reason: Open}
	case c.Said != nil:
		return Verdict{Reason: NotSaid, By: matching}
	}
	return Verdict{Allowed: true, Reason: ByRule, By: matching}
}

// rulesOf returns the rules that are about a pod in the order in which they count, and
// the policies that isolate it.
func rulesOf(policies []*Policy, subject *End, d Direction) (rules []Cited, isolating []*Policy) {
	for _, p := range Selecting(policies, subject) {
		isolates := false
		for _, spec := range p.Specs {
			if !spec.About(subject) {
				continue
			}
			isolates = isolates || spec.Isolates[d]
			for i := range spec.Rules {
				if spec.Rules[i].Direction == d {
					rules = append(rules, Cited{p, &spec.Rules[i]})
				}
			}
		}
		if isolates {
			isolating = append(isolating, p)
		}
	}
	return rules, isolating
}

// Selecting returns the policies that are about a pod, in the order in which they count.
func Selecting(policies []*Policy, subject *End) (about []*Policy) {
	for _, p := range policies {
		if slices.ContainsFunc(p.Specs, func(s Spec) bool { return s.About(subject) }) {
			about = append(about, p)
		}
	}
	late := map[bool]int{true: 1}
	slices.SortFunc(about, func(a, b *Policy) int {
		return cmp.Or(late[a.Guest]-late[b.Guest], a.Priority-b.Priority, cmp.Compare(a.Ref.Key(), b.Ref.Key()))
	})
	return about
}

// Enforced returns the policies that are not audited.
func Enforced(policies []*Policy) []*Policy {
	return slices.DeleteFunc(slices.Clone(policies), func(p *Policy) bool { return p.Audit })
}

func (r *Rule) hasPeer(e *End) bool {
	return slices.ContainsFunc(r.Peers, func(p Peer) bool {
		return p.Matches(e) || e.Kind == Stranger && p.Kind == Pod && r.Action == Deny
	})
}

func (r *Rule) hasPort(c *Connection) bool {
	for _, port := range r.Ports {
		if slices.ContainsFunc(port.at(&c.To), func(p Port) bool { return p.has(c.Protocol, c.Port) }) {
			return true
		}
	}
	return len(r.Ports) == 0
}
