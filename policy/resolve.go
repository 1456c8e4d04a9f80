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
	// OfPeers asks for the nodes of other clusters that the selector may match.
	OfPeers bool `json:",omitempty"`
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
// name no cluster are limited to that one, except in deny rules. References are
// expanded with find.
func (p *Policy) Resolve(cluster string, find func(*Reference) []Document) *Policy {
	here := *p
	here.Guest = p.Ref.Cluster != cluster
	here.Specs = slices.Clone(p.Specs)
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
			if rule.DeniesHostOf != nil {
				for _, d := range find(rule.DeniesHostOf) {
					rules[j].deniedHosts = append(rules[j].deniedHosts, d.Addresses...)
				}
			}

			rules[j].Peers = nil
			for _, peer := range rule.Peers {
				if rule.Action == Deny && peer.Of != nil && slices.ContainsFunc(find(peer.Of), func(d Document) bool { return d.Incomplete }) {
					peer = Peer{Kind: World} // Any address may have been meant.
				}
				rules[j].Peers = append(rules[j].Peers, peer.resolve(cluster, rule.Action, find)...)
			}
		}
		here.Specs[i].Rules = rules
	}
	return &here
}

func (p Peer) resolve(cluster string, action Action, find func(*Reference) []Document) (peers []Peer) {
	if p.Of == nil {
		return []Peer{p.qualified(cluster, action)}
	}

	for _, d := range p.Of.objects(cluster, action, find) {
		if len(d.Selector) > 0 {
			pods := Equals(d.Selector).And(Is(identity.NamespaceLabel, d.Namespace))
			peers = append(peers, Peer{Kind: Pod, Pods: pods}.qualified(cluster, action))
		}
		for _, block := range d.Addresses {
			peers = append(peers, Peer{Block: block, Except: p.Except, Outside: p.Outside})
		}
	}
	return peers
}

// qualified decides which clusters a pod selector matches.
func (p Peer) qualified(cluster string, action Action) Peer {
	if p.Kind != Pod {
		return p
	}

	p.Denies = action == Deny
	p.unqualified = !p.Pods.Names(ClusterLabel)
	if p.unqualified && !p.Denies {
		p.Pods = p.Pods.And(Is(ClusterLabel, cluster))
	}
	return p
}

// objects returns what a rule's reference selects. A deny rule selects the nodes of all
// clusters, unless it names some.
func (r *Reference) objects(cluster string, action Action, find func(*Reference) []Document) []Document {
	if action != Deny || r.Kind != KindNode {
		return find(r)
	}

	ofPeers := find(&Reference{Kind: KindNode, Select: r.Select, OfPeers: true})
	local := &Reference{Kind: KindNode}
	here := End{Cluster: cluster}
	for _, q := range r.Select {
		if q.Key != ClusterLabel {
			local.Select = append(local.Select, q)
		} else if !q.matches(here.Label) {
			return ofPeers
		}
	}
	return slices.Concat(find(local), ofPeers)
}

// Equals returns a selector that requires all the given labels.
func Equals(labels map[string]string) (s Selector) {
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		s = append(s, Is(key, labels[key]))
	}
	return s
}
