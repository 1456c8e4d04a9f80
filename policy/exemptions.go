package policy

import (
	"math"
	"slices"

	"causeway/identity"
)

// A selector that names no cluster is local in an Accept or Pass rule, but matches all
// clusters in a deny rule. In "pass the own namespace, deny the rest", that would deny the
// namespace's pods in other clusters, and no NetworkPolicy could admit them. So such a deny
// rule skips the pods that would not get as far if they were local. Later rules decide
// about them.

// Exemption is the selector of a rule that precedes a deny rule.
type Exemption struct {
	Pods Selector
	// Voids marks a Pass rule of an earlier tier. Its pods do get as far as the deny
	// rule, whatever the later exemptions say.
	Voids bool `json:",omitempty"`
}

// exemption is an Exemption on its rule's ports.
type exemption struct {
	Exemption
	ports []Port // empty means all
}

// selects reports whether the peer's selector matches a pod, and no exemption applies.
func (p *Peer) selects(e *End) bool {
	if !p.Denies {
		return p.Pods.selectsWithout(e, e.omits)
	}
	if !p.Pods.maySelect(e) {
		return false
	}

	for _, x := range p.Unless {
		if x.Voids && x.Pods.maySelect(e) {
			return true
		}
		if !x.Voids && x.Pods.selectsWithout(e, e.mayOmit) {
			return false
		}
	}
	return true
}

// isWidened reports whether the peer denies other clusters' pods without naming them.
func (p Peer) isWidened() bool { return p.Denies && p.unqualified }

// exemptionsOf returns the exemptions of rules[at], in the order of Peer.Unless.
func exemptionsOf(rules []Cited, at int) (all []exemption) {
	if !slices.ContainsFunc(rules[at].Peers, Peer.isWidened) {
		return nil
	}

	tier := rules[at].Policy.Tier
	for _, r := range rules[:at] {
		if tier != Network && r.Policy.Tier == tier && r.Action != Deny {
			all = r.appendExemptions(all, false)
		}
	}
	for _, r := range rules {
		if tier != Admin && r.Policy.Tier == Admin && r.Action != Deny {
			all = r.appendExemptions(all, r.Action == Pass)
		}
	}
	return all
}

func (r *Rule) appendExemptions(all []exemption, voids bool) []exemption {
	for _, p := range r.Peers {
		pods := p.Pods
		switch {
		case p.unqualified:
			pods = slices.Clone(pods)
			pods[len(pods)-1].Not = true // Resolve has appended the local cluster.
		case p.Kind != Pod || !voids:
			continue
		}
		all = append(all, exemption{Exemption{pods, voids}, r.Ports})
	}
	return all
}

// withExemptions returns the rules with the exemptions on a connection's port.
func withExemptions(rules []Cited, c *Connection) []Cited {
	result := slices.Clone(rules)
	for i, r := range rules {
		var unless []Exemption
		for _, x := range exemptionsOf(rules, i) {
			if (&Rule{Ports: x.ports}).hasPort(c) {
				unless = append(unless, x.Exemption)
			}
		}
		if len(unless) == 0 {
			continue
		}

		rule := *r.Rule
		rule.Peers = slices.Clone(rule.Peers)
		for j := range rule.Peers {
			if rule.Peers[j].isWidened() {
				rule.Peers[j].Unless = unless
			}
		}
		result[i].Rule = &rule
	}
	return result
}

// withPortNumbers resolves the named ports of exemptions.
func (c *compiler) withPortNumbers(exemptions []exemption, d Direction) (all []exemption) {
	for _, x := range exemptions {
		var numbers []Port
		for _, port := range x.ports {
			if port.Name == "" || d == Ingress {
				numbers = append(numbers, port.at(c.subject)...)
				continue
			}

			label := identity.PortLabels + port.Name
			for _, value := range c.others.PortValues(label) {
				if ports := port.resolveNamed(value); len(ports) > 0 {
					all = append(all, exemption{Exemption{x.Pods.And(Is(label, value)), x.Voids}, ports})
				}
			}
		}
		if len(numbers) > 0 || len(x.ports) == 0 {
			all = append(all, exemption{x.Exemption, numbers})
		}
	}
	return all
}

// addExempting is add for a rule with exemptions. Effects can only be added, so a peer
// becomes one peer for each group of ports that has the same exemptions.
func (c *compiler) addExempting(m Match, exemptions []exemption, peers []Peer) {
	var plain []Peer
	for _, p := range peers {
		relevant := p.relevant(exemptions)
		if len(relevant) == 0 {
			plain = append(plain, p)
			continue
		}
		for _, g := range groupPorts(m.Ports, relevant) {
			p.Unless = g.unless
			c.add(Match{Direction: m.Direction, Effect: m.Effect, Ports: g.ports}, p)
		}
	}
	c.add(m, plain...)
}

// relevant returns the exemptions that can change what the peer matches.
func (p Peer) relevant(exemptions []exemption) []exemption {
	if !p.isWidened() {
		return nil
	}

	all := slices.DeleteFunc(slices.Clone(exemptions), func(x exemption) bool {
		return !x.Voids && x.Pods.excludes(p.Pods)
	})
	for len(all) > 0 && all[len(all)-1].Voids {
		all = all[:len(all)-1]
	}
	return all
}

// excludes reports whether two selectors require different values of one label.
func (s Selector) excludes(other Selector) bool {
	for _, a := range s {
		for _, b := range other {
			shared := func(value string) bool { return slices.Contains(b.Values, value) }
			withValues := !a.Not && !b.Not && len(a.Values) > 0 && len(b.Values) > 0
			if a.Key == b.Key && withValues && !slices.ContainsFunc(a.Values, shared) {
				return true
			}
		}
	}
	return false
}

// portGroup holds the ports that have the same exemptions.
type portGroup struct {
	ports  []Port
	unless []Exemption
}

// allPorts has the same meaning as no ports, but can be split.
var allPorts = []Port{
	{Protocol: TCP, Last: math.MaxUint16}, {Protocol: UDP, Last: math.MaxUint16},
	{Protocol: SCTP, Last: math.MaxUint16}, {Protocol: portless},
}

func groupPorts(ports []Port, exemptions []exemption) (groups []portGroup) {
	var bounds []Port
	for _, x := range exemptions {
		bounds = append(bounds, x.ports...)
	}
	if len(bounds) == 0 {
		unless, _ := exemptionsAt(Port{}, exemptions)
		return []portGroup{{ports, unless}}
	}
	if len(ports) == 0 {
		ports = allPorts
	}

	index := map[string]int{}
	for _, whole := range ports {
		for _, part := range whole.splitAt(bounds) {
			unless, key := exemptionsAt(part, exemptions)
			if _, known := index[key]; !known {
				index[key] = len(groups)
				groups = append(groups, portGroup{unless: unless})
			}
			g := &groups[index[key]]
			g.ports = append(g.ports, part)
		}
	}
	return groups
}

// exemptionsAt returns the exemptions on a range's first port, and a key for that choice.
func exemptionsAt(part Port, exemptions []exemption) (unless []Exemption, key string) {
	covers := func(p Port) bool { return p.has(part.Protocol, part.First) }
	chosen := make([]byte, len(exemptions))
	for i, x := range exemptions {
		if len(x.ports) == 0 || slices.ContainsFunc(x.ports, covers) {
			chosen[i] = 1
			unless = append(unless, x.Exemption)
		}
	}
	return unless, string(chosen)
}

// splitAt splits a range so that each part is inside or outside of each of the others.
func (p Port) splitAt(others []Port) (parts []Port) {
	first := int(p.First)
	end := int(p.Last) + 1
	cuts := []int{first, end}
	for _, other := range others {
		for _, at := range []int{int(other.First), int(other.Last) + 1} {
			if other.Protocol == p.Protocol && first < at && at < end {
				cuts = append(cuts, at)
			}
		}
	}
	slices.Sort(cuts)
	cuts = slices.Compact(cuts)

	for i, next := range cuts[1:] {
		parts = append(parts, Port{Protocol: p.Protocol, First: uint16(cuts[i]), Last: uint16(next - 1)})
	}
	return parts
}
