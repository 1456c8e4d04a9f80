package policy

import (
	"cmp"
	"slices"

	"causeway/identity"
)

// Connection is the input of a policy decision.
type Connection struct {
	From, To End
	Protocol Protocol
	Port     uint16 // destination port, or ICMP type
	// Authenticated is true for pods on the same node, or on nodes connected by
	// WireGuard.
	Authenticated bool
	// Carried is true in chained mode if the primary CNI plugin does not see the connection.
	// That is implied between pods of different clusters.
	Carried bool
	// Said is the L7 content to check. If nil, only the connection is checked.
	Said *Said
}

// ends returns the subject and the peer for a direction.
func (c *Connection) ends(d Direction) (subject, peer *End) {
	if d == Ingress {
		return &c.To, &c.From
	}
	return &c.From, &c.To
}

// Reason is the cause of a verdict.
type Reason uint8

const (
	NoPod           Reason = iota // the subject is not a pod, a node or a gateway
	OwnNode                       // a node reaches its pods unless a rule has DeniesHost
	Open                          // allowed by default
	ByRule                        // see Verdict.By
	Isolated                      // no rule allows it
	Unauthenticated               // a rule requires authentication
	NotSaid                       // no L7 rule allows the content
	Guarded                       // see [Refuses]
)

// Verdict is the decision for one side of a connection.
type Verdict struct {
	Allowed bool
	Reason  Reason
	// By lists the deciding rules. There are several only if the first is an L7
	// rule. Those without L7 restrictions then allow other names of the address.
	By []Cited
	// Isolating lists the policies that isolate the pod, and Near the rules that
	// almost allow the connection. Both are set only if Reason is Isolated.
	Isolating []*Policy
	Near      []Miss
	subject   Kind
	// authenticated is set if it is allowed and a rule requires authentication.
	authenticated bool
	// note explains why a deny rule matches a pod, if that is not obvious.
	note string
}

// Cited is a rule together with its policy.
type Cited struct {
	Policy *Policy
	*Rule
}

// Decide evaluates one side of a connection against resolved policies,
// including any in audit mode. It is the reference implementation, so it favors
// simplicity over speed.
func Decide(policies []*Policy, d Direction, c *Connection) Verdict {
	if d == Ingress && c.From.External != nil {
		return decideMasqueraded(policies, c)
	}
	return decide(policies, d, c)
}

// decide evaluates a connection whose ends are taken as they are.
func decide(policies []*Policy, d Direction, c *Connection) (v Verdict) {
	subject, peer := c.ends(d)
	defer func() {
		v.subject = subject.Kind
		v.note = v.denialNote(subject, peer)
	}()
	switch {
	case subject.Kind != Pod && subject.Kind != Host && subject.Kind != Gateway:
		return Verdict{Allowed: true, Reason: NoPod}
	case d == Ingress && peer.Kind == Host:
		return fromOwnNode(policies, c)
	case d == Ingress && peer.Kind == Gateway:
		peer = &End{Kind: Gateway, Address: peer.Address, Within: Anywhere(peer.Address)}
	}
	rules, isolating := rulesOf(policies, subject, d)
	rules = withExemptions(rules, c)
	carried := c.Carried || (peer.Kind == Pod && peer.Cluster != subject.Cluster)
	var matching [Baseline + 1][]Cited
	for _, r := range rules {
		if (r.hasPeer(peer) || (r.AnyCarried && carried)) && r.hasPort(c) {
			matching[r.Policy.Tier] = append(matching[r.Policy.Tier], r)
		}
	}
	if admin := matching[Admin]; len(admin) > 0 && admin[0].Action != Pass {
		return by(admin[0])
	}
	if len(matching[Network]) > 0 {
		v = union(matching[Network], len(isolating) > 0, peer, c)
		v.authenticated = v.Allowed && slices.ContainsFunc(matching[Network], func(r Cited) bool { return r.Authenticated })
		return v
	}
	if baseline := matching[Baseline]; len(baseline) > 0 && baseline[0].Action != Pass && !skipsBaseline(isolating) {
		return by(baseline[0])
	}
	if len(isolating) > 0 {
		return Verdict{Reason: Isolated, Isolating: isolating, Near: nearest(rules, peer, c)}
	}
	return Verdict{Allowed: true, Reason: Open}
}

// fromOwnNode evaluates ingress from the subject's own node, which needs no allow rule.
func fromOwnNode(policies []*Policy, c *Connection) Verdict {
	rules, _ := rulesOf(policies, &c.To, Ingress)
	for _, r := range rules {
		if r.deniesOwnNode(c.From.NodeAddresses) && r.hasPort(c) {
			return by(r)
		}
	}
	return Verdict{Allowed: true, Reason: OwnNode}
}

// skipsBaseline reports whether a subject's default deny precedes the Baseline tier.
func skipsBaseline(isolating []*Policy) bool {
	return slices.ContainsFunc(isolating, func(p *Policy) bool { return p.Tier != Baseline })
}

func by(r Cited) Verdict { return Verdict{Allowed: r.Action == Allow, Reason: ByRule, By: []Cited{r}} }

// union evaluates the matching rules of the Network tier, which are unordered.
func union(matching []Cited, isolated bool, peer *End, c *Connection) Verdict {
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
	shared := sharing{tcp: c.Protocol == TCP}
	var narrow, unrestricted []Cited
	for _, r := range matching {
		g := grant{r.L7, r.namesOf(peer)}
		shared.grants = append(shared.grants, g)
		switch {
		case r.L7 != nil:
			narrow = append(narrow, r)
		case g.names == nil:
			return by(r)
		default:
			unrestricted = append(unrestricted, r)
		}
	}
	if len(unrestricted) > 0 && (len(narrow) == 0 || !isolated) {
		return by(unrestricted[0])
	}
	if c.Said == nil && isolated {
		return Verdict{Allowed: true, Reason: ByRule, By: append(narrow, unrestricted...)}
	}
	if c.Said != nil {
		if v := shared.decide(matching, c.Said); v.Allowed || isolated {
			return v
		}
	}
	return Verdict{Allowed: true, Reason: Open}
}

// decide evaluates L7 content. matching has the rule of each grant.
func (s *sharing) decide(matching []Cited, content *Said) Verdict {
	if i := s.passing(content); i >= 0 {
		return by(matching[i])
	}
	rules, indexes := s.restricting(content)
	if i := allowing(rules, content); i >= 0 {
		return by(matching[indexes[i]])
	}
	v := Verdict{Reason: NotSaid}
	for _, i := range indexes {
		v.By = append(v.By, matching[i])
	}
	return v
}

// namesOf returns grant.names for a rule that matches e.
func (r *Rule) namesOf(e *End) (names []Pattern) {
	for _, p := range r.Peers {
		if !p.Matches(e) {
			continue
		}
		if p.Name == "" || r.Direction == Ingress {
			return nil
		}
		names = append(names, p.Name)
	}
	return names
}

// rulesOf returns the rules that apply to a pod, in evaluation order, and the
// policies that isolate it.
func rulesOf(policies []*Policy, subject *End, d Direction) (rules []Cited, isolating []*Policy) {
	about := Selecting(policies, subject)
	for _, p := range about {
		isolates := false
		for _, spec := range p.Specs {
			if !spec.About(subject) {
				continue
			}
			isolates = isolates || spec.Isolates[d] || subject.lacksUsedLabels()
			for i := range spec.Rules {
				if r := &spec.Rules[i]; r.Direction == d && (r.Action == Deny || !subject.lacksUsedLabels()) {
					rules = append(rules, Cited{p, r})
				}
			}
		}
		if isolates {
			isolating = append(isolating, p)
		}
	}
	return narrowPluginIsolation(about, subject, d, rules, isolating)
}

// Selecting returns the policies that select a subject, in their order of
// evaluation within a tier.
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

// Enforced returns the policies that are not in audit mode.
func Enforced(policies []*Policy) []*Policy {
	return slices.DeleteFunc(slices.Clone(policies), func(p *Policy) bool { return p.Audit })
}

func (r *Rule) hasPeer(e *End) bool {
	return slices.ContainsFunc(r.Peers, func(p Peer) bool { return r.matchesBy(&p, e) })
}

// matchesBy reports whether one of the rule's peers matches e.
func (r *Rule) matchesBy(p *Peer, e *End) bool {
	return p.Matches(e) || (r.Action == Deny && ((e.Kind == Stranger && p.Kind == Pod) || p.mayContain(e)))
}

func (r *Rule) hasPort(c *Connection) bool {
	for _, port := range r.Ports {
		if r.Action == Deny && port.Name != "" && port.Protocol == c.Protocol && c.To.mayOmit(identity.PortLabels+port.Name) {
			return true
		}
		if slices.ContainsFunc(port.at(&c.To), func(p Port) bool { return p.has(c.Protocol, c.Port) }) {
			return true
		}
	}
	return len(r.Ports) == 0
}
