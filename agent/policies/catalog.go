package policies

import (
	"fmt"
	"reflect"

	"causeway/lb"
	"causeway/policy"
	"causeway/policy/manifest"
)

// entry is a policy that this cluster has or is offered. It is replaced, and never changed.
type entry struct {
	document policy.Document
	version  policy.ID
	// written is nil while its cluster is not accepted: what does not count is not even read.
	written, resolved *policy.Policy
	refused           error
	// What it asks for: the kinds of objects, and the keys of labels.
	kinds, keys map[string]bool
	ofNodes     bool
}

func newEntry(d policy.Document, accepted bool) *entry {
	e := &entry{document: d, version: d.Version(), kinds: map[string]bool{}, keys: map[string]bool{}}
	if !accepted {
		return e
	}
	e.written, e.refused = manifest.Parse(&d)
	note := func(s policy.Selector) {
		for _, r := range s {
			e.keys[r.Key] = true
		}
	}
	for _, spec := range e.written.Specs {
		if note(spec.Subject); spec.Nodes != nil {
			e.kinds[policy.KindNode], e.ofNodes = true, true
		}
	}
	for peer := range e.written.Peers() {
		if note(peer.Pods); peer.Of != nil {
			// The API servers are known without following Services.
			e.kinds[peer.Of.Kind] = e.kinds[peer.Of.Kind] || peer.Of != manifest.APIServer
		}
	}
	return e
}

// catalog has all entries, by the keys of their documents.
type catalog struct {
	entries map[string]*entry
	// found is what references have stood for last, and byAddress the Services among that
	// which have no selector.
	found     map[string][]policy.Document
	byAddress map[lb.Name]bool
	// lifelines are resolved while a policy is about nodes.
	lifelines entry
}

// read takes documents that have changed.
func (c *catalog) read(v view, changed map[policy.Ref]bool) {
	for _, e := range c.entries {
		if ref := e.document.Ref; ref.Cluster != v.cluster && v.accepts(ref.Cluster) != (e.written != nil) {
			changed[ref] = true
		}
	}
	for ref := range changed {
		if d, ok := v.document(ref); ok {
			c.entries[ref.Key()] = newEntry(d, v.accepts(ref.Cluster))
		} else {
			delete(c.entries, ref.Key())
		}
	}
}

// refersTo tells whether any policy does to a kind of objects.
func (c *catalog) refersTo(kind string) bool {
	for _, e := range c.entries {
		if _, ok := e.kinds[kind]; ok {
			return true
		}
	}
	return false
}

// resolve brings references up to date. While the tables are not whole, those that were
// known stand for what they did. Policies that say the same stay the same objects.
func (c *catalog) resolve(v view, isWhole bool) {
	before := c.found
	c.found, c.byAddress = map[string][]policy.Document{}, map[lb.Name]bool{}
	find := func(r *policy.Reference) []policy.Document {
		key := fmt.Sprint(r.Kind, " ", r.Select)
		found, ok := c.found[key]
		if !ok && !isWhole {
			found, ok = before[key]
		}
		if !ok {
			found = v.find(r)
		}
		for _, d := range found {
			if d.Kind == policy.KindService && len(d.Selector) == 0 {
				c.byAddress[lb.Name{Namespace: d.Namespace, Name: d.Name}] = true
			}
		}
		c.found[key] = found
		return found
	}
	c.lifelines.resolved = nil
	for key, e := range c.entries {
		if e.ofNodes && c.lifelines.resolved == nil {
			c.lifelines.resolved = c.lifelines.written.Resolve(v.cluster, find)
		}
		if e.written == nil || e.resolved != nil && len(e.kinds) == 0 {
			continue
		}
		if resolved := e.written.Resolve(v.cluster, find); !reflect.DeepEqual(resolved, e.resolved) {
			now := *e
			now.resolved, c.entries[key] = resolved, &now
		}
	}
}

// counting returns the policies that do, and a number that is the same on all nodes that
// have the same.
func (c *catalog) counting(v view) (all []*policy.Policy, digest policy.ID) {
	for _, e := range c.entries {
		if e.resolved != nil {
			all, digest = append(all, e.resolved), digest+e.version
		}
	}
	if c.lifelines.resolved != nil {
		all = append(all, c.lifelines.resolved)
	}
	for group := range v.own(policy.KindCIDRGroup) {
		digest += group.Version()
	}
	return all, digest
}
