package policies

import (
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"time"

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

func newEntry(cluster string, d policy.Document, accepted bool) *entry {
	e := &entry{document: d, version: d.Version(), kinds: map[string]bool{}, keys: map[string]bool{}}
	if !accepted {
		return e
	}
	e.written, e.refused = manifest.ParseIn(cluster, &d)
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
		if peer.Outside || peer.Kind == policy.World || peer.Kind == policy.Host || peer.Kind == policy.RemoteNode {
			e.kinds[policy.KindNode] = true // Node objects list the addresses that are not world.
		}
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
	// whose backends are matched by address.
	found     map[string][]policy.Document
	byAddress map[lb.Name]bool
	// lifelines are resolved while a policy is about nodes.
	lifelines      entry
	wireGuardPorts []uint16

	mesh   Mesh
	remote remoteState
	// draining are the remote backends that have left their Service, and drained
	// is when the first of them expires.
	draining map[netip.Addr]bool
	drained  time.Time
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
			c.entries[ref.Key()] = newEntry(v.cluster, d, v.accepts(ref.Cluster))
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
	before, backends := c.found, c.remote.Backends
	realiased := c.remote.readAliases(v, c.mesh)
	aliases := c.remote.allAliases()
	c.remote.Backends = map[string]map[netip.Addr]remoteBackend{}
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
		c.found[key] = found
		if r.Kind == policy.KindService {
			return c.addRemoteBackends(v, found, backends)
		}
		return found
	}
	lifelines := c.lifelines.resolved
	c.lifelines.resolved = nil
	for key, e := range c.entries {
		if e.ofNodes && c.lifelines.resolved == nil {
			c.lifelines.resolved = withPublicPeers(v, c.lifelines.written, c.wireGuardPorts).Resolve(v.cluster, find)
			if reflect.DeepEqual(lifelines, c.lifelines.resolved) {
				c.lifelines.resolved = lifelines
			}
		}
		if e.written == nil || e.resolved != nil && len(e.kinds) == 0 && !realiased {
			continue
		}
		if resolved := e.written.WithAliases(aliases).Resolve(v.cluster, find); !reflect.DeepEqual(resolved, e.resolved) {
			now := *e
			now.resolved, c.entries[key] = resolved, &now
		}
	}
	c.draining, c.drained = c.remote.draining()
}

// addRemoteBackends returns Services with their backends in other clusters, and
// records which Services to watch.
func (c *catalog) addRemoteBackends(v view, services []policy.Document, before map[string]map[netip.Addr]remoteBackend) []policy.Document {
	services = slices.Clone(services)
	for i, d := range services {
		name := lb.Name{Namespace: d.Namespace, Name: d.Name}
		c.byAddress[name] = len(d.Selector) == 0 || len(v.sharing(name)) > 0
		if backends := v.remoteBackends(name, before[name.String()], c.mesh); len(backends) > 0 {
			c.remote.Backends[name.String()], services[i].Addresses = backends, withBackends(d.Addresses, backends)
		}
	}
	return services
}

// counting returns the policies that do, and a number that is the same on all nodes that
// have the same.
func (c *catalog) counting(v view) (all []*policy.Policy, digest policy.ID) {
	for _, key := range slices.Sorted(maps.Keys(c.entries)) {
		if e := c.entries[key]; e.resolved != nil {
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
