package policy

import (
	"iter"
	"maps"
	"slices"

	"causeway/identity"
)

// Reference selects objects of one kind, for their pods or addresses. The
// selector sees an object's name and namespace as NameLabel and
// identity.NamespaceLabel.
type Reference struct {
	Kind   string
	Select Selector
}

// Selects reports whether the selector matches a document.
func (r *Reference) Selects(d *Document) bool {
	return r.Select.Matches(func(key string) (string, bool) {
		switch key {
		case NameLabel:
			return d.Name, true
		case identity.NamespaceLabel:
			return d.Namespace, true
		}
		value, ok := d.Labels[key]
		return value, ok
	})
}

// Peers iterates over the peers of all rules.
func (p *Policy) Peers() iter.Seq[*Peer] {
	return func(yield func(*Peer) bool) {
		for _, spec := range p.Specs {
			for _, rule := range spec.Rules {
				for i := range rule.Peers {
					if !yield(&rule.Peers[i]) {
						return
					}
				}
			}
		}
	}
}

// Resolve returns the policy as it applies in a cluster. Peer selectors that
// name no cluster are limited to that one, and references are expanded with
// find.
func (p *Policy) Resolve(cluster string, find func(*Reference) []Document) *Policy {
	here := *p
	here.Guest, here.Specs = p.Ref.Cluster != cluster, slices.Clone(p.Specs)
	for i := range here.Specs {
		if nodes := here.Specs[i].Nodes; nodes != nil {
			named := Is(NameLabel, "") // An empty list would match any value.
			for _, d := range find(nodes) {
				named.Values = append(named.Values, d.Name)
			}
			here.Specs[i].Subject = Selector{named}
		}
		rules := slices.Clone(here.Specs[i].Rules)
		for j, rule := range rules {
			rules[j].Peers = nil
			for _, peer := range rule.Peers {
				if rule.Action == Deny && peer.Of != nil && slices.ContainsFunc(find(peer.Of), func(d Document) bool { return d.Incomplete }) {
					peer = Peer{Kind: World} // Any address may have been meant.
				}
				rules[j].Peers = append(rules[j].Peers, peer.resolve(cluster, find)...)
			}
		}
		here.Specs[i].Rules = rules
	}
	return &here
}

func (p Peer) resolve(cluster string, find func(*Reference) []Document) (peers []Peer) {
	if p.Kind == Pod && !p.Pods.Names(ClusterLabel) {
		p.Pods = p.Pods.And(Is(ClusterLabel, cluster))
	}
	if p.Of == nil {
		return []Peer{p}
	}
	for _, d := range find(p.Of) {
		if len(d.Selector) > 0 {
			pods := Equals(d.Selector).And(Is(identity.NamespaceLabel, d.Namespace), Is(ClusterLabel, cluster))
			peers = append(peers, Peer{Kind: Pod, Pods: pods})
		}
		for _, block := range d.Addresses {
			peers = append(peers, Peer{Block: block, Except: p.Except, Outside: p.Outside})
		}
	}
	return peers
}

// Equals returns a selector that requires all the given labels.
func Equals(labels map[string]string) (s Selector) {
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		s = append(s, Is(key, labels[key]))
	}
	return s
}
