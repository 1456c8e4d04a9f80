package policies

import (
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"causeway/identity"
	"causeway/lb"
	"causeway/policy"
	"causeway/policy/manifest"
)

// entry is a policy of this cluster, or one that a peer shares with it. It is
// immutable once published.
type entry struct {
	document policy.Document
	version  policy.ID
	// parsed is nil if this cluster does not accept the owner's policies, which
	// are then not even parsed.
	parsed, resolved *policy.Policy
	parseErr         error
	// The object kinds and label keys that the policy refers to.
	kinds, labelKeys map[string]bool
	selectsNodes     bool
	// ignored is true in the mode "never".
	ignored bool
}

func newEntry(cluster string, d policy.Document, accepted bool) *entry {
	e := &entry{document: d, version: d.Version(), kinds: map[string]bool{}, labelKeys: map[string]bool{}}
	if !accepted {
		return e
	}
	e.parsed, e.parseErr = manifest.ParseIn(cluster, &d)
	addKeys := func(s policy.Selector) {
		for _, r := range s {
			e.labelKeys[r.Key] = true
		}
	}
	for _, spec := range e.parsed.Specs {
		addKeys(spec.Subject)
		if spec.Nodes != nil {
			e.kinds[policy.KindNode] = true
			e.selectsNodes = true
		}
		for _, rule := range spec.Rules {
			if rule.DeniesHostOf != nil {
				e.kinds[policy.KindNode] = true // See addressesOfNode.
			}
			for _, port := range rule.Ports {
				if port.Name != "" {
					e.labelKeys[identity.PortLabels+port.Name] = true
				}
			}
		}
	}
	for peer := range e.parsed.Peers() {
		if peer.Outside || peer.Kind == policy.World || peer.Kind == policy.Host || peer.Kind == policy.RemoteNode {
			e.kinds[policy.KindNode] = true // Node objects list the addresses that are not world.
		}
		addKeys(peer.Pods)
		if peer.Of != nil {
			// The API servers are known without following Services.
			e.kinds[peer.Of.Kind] = e.kinds[peer.Of.Kind] || peer.Of != manifest.APIServer
		}
	}
	return e
}

// catalog holds all entries, by document key.
type catalog struct {
	entries map[string]*entry
	mode    policy.Mode
	// isolation is the built-in policy of the mode "always", or nil.
	isolation *entry
	// guards apply in every mode.
	guards guardSet
	// references holds the last result of each reference. byAddress marks the
	// referenced Services whose backends are matched by address.
	references map[string][]policy.Document
	byAddress  map[lb.Name]bool
	// exemptions are the host firewall's built-in rules. They are resolved only
	// while a policy selects nodes.
	exemptions     entry
	wireGuardPorts []uint16
	clusterPorts   []policy.Port

	mesh   Mesh
	remote remoteState
	// draining are the remote backends that have left their Service, and
	// nextExpiry is when the first of them expires.
	draining   map[netip.Addr]bool
	nextExpiry time.Time
}

// update reloads the changed documents, and those whose cluster has gained or
// lost consent.
func (c *catalog) update(v view, changed map[policy.Ref]bool) {
	for _, e := range c.entries {
		if ref := e.document.Ref; ref.Cluster != v.cluster && v.accepts(ref.Cluster) != (e.parsed != nil) {
			changed[ref] = true
		}
	}
	for ref := range changed {
		if d, ok := v.document(ref); ok {
			c.entries[ref.Key()] = newEntry(v.cluster, d, v.accepts(ref.Cluster)).under(c.mode)
		} else {
			delete(c.entries, ref.Key())
		}
	}
}

// all iterates over the entries and the built-in isolation, whose key is empty.
func (c *catalog) all(yield func(string, *entry) bool) {
	if c.isolation == nil || yield("", c.isolation) {
		maps.All(c.entries)(yield)
	}
}

// refersTo reports whether any policy refers to objects of a kind.
func (c *catalog) refersTo(kind string) bool {
	for _, e := range c.all {
		if _, ok := e.kinds[kind]; ok {
			return true
		}
	}
	return false
}

// usedLabels returns the label keys that the policies refer to, also through the
// selectors of Services.
func (c *catalog) usedLabels() map[string]bool {
	keys := map[string]bool{}
	for _, e := range c.all {
		maps.Copy(keys, e.labelKeys)
	}
	c.guards.addLabels(keys)
	for _, found := range c.references {
		for _, d := range found {
			for key := range d.Selector {
				keys[key] = true
			}
		}
	}
	return keys
}

// resolve updates the policies' references. Until the tables are synced, known
// references keep their previous results. Unchanged policies keep their pointers.
func (c *catalog) resolve(v view, synced bool) {
	before := c.references
	backends := c.remote.Backends
	aliasesChanged := c.remote.readAliases(v, c.mesh)
	aliases := c.remote.allAliases()
	c.remote.Backends = map[string]map[netip.Addr]remoteBackend{}
	c.references = map[string][]policy.Document{}
	c.byAddress = map[lb.Name]bool{}
	find := func(r *policy.Reference) []policy.Document {
		key := fmt.Sprint(r.Kind, " ", r.Select)
		if r.OfPeers {
			key = peerNodesKey + key
			c.references[key] = withUnlistedNodes(v.find(r), before[key], c.mesh)
			return c.references[key]
		}
		found, ok := c.references[key]
		if !ok && !synced {
			found, ok = before[key]
		}
		if !ok {
			found = v.find(r)
		}
		c.references[key] = found
		if r.Kind == policy.KindService {
			return c.addRemoteBackends(v, found, backends)
		}
		return found
	}
	exemptions := c.exemptions.resolved
	c.exemptions.resolved = nil
	for key, e := range c.all {
		if e.selectsNodes && c.exemptions.resolved == nil {
			own := v.ownNodes(find(&policy.Reference{Kind: policy.KindNode}))
			all := withOwnNodes(withPublicPeers(v, c.exemptions.parsed, c.wireGuardPorts), own, c.clusterPorts)
			c.exemptions.resolved = all.Resolve(v.cluster, find)
			if reflect.DeepEqual(exemptions, c.exemptions.resolved) {
				c.exemptions.resolved = exemptions
			}
		}
		if e.parsed == nil || (e.resolved != nil && len(e.kinds) == 0 && !aliasesChanged) {
			continue
		}
		resolved := e.parsed.WithAliases(aliases).Resolve(v.cluster, find)
		if !reflect.DeepEqual(resolved, e.resolved) {
			now := *e
			now.resolved = resolved
			if e == c.isolation {
				c.isolation = &now
			} else {
				c.entries[key] = &now
			}
		}
	}
	c.draining, c.nextExpiry = c.remote.draining()
}

// addRemoteBackends returns Services with their backends in other clusters, and
// records which Services to watch.
func (c *catalog) addRemoteBackends(
	v view, services []policy.Document, before map[string]map[netip.Addr]remoteBackend,
) []policy.Document {
	services = slices.Clone(services)
	for i, d := range services {
		name := lb.Name{Namespace: d.Namespace, Name: d.Name}
		c.byAddress[name] = len(d.Selector) == 0 || len(v.sharingClusters(name)) > 0
		if backends := v.remoteBackends(name, before[name.String()], c.mesh); len(backends) > 0 {
			c.remote.Backends[name.String()], services[i].Addresses = backends, withBackends(d.Addresses, backends)
		}
	}
	return services
}

// active returns the policies in effect, and a digest that is equal on all
// nodes with the same policies and mode.
func (c *catalog) active(v view) (all []*policy.Policy, digest policy.ID) {
	for _, key := range slices.Sorted(maps.Keys(c.entries)) {
		if e := c.entries[key]; e.resolved != nil && !e.ignored {
			all = append(all, e.resolved)
			digest += e.version
		}
	}
	for _, version := range slices.Sorted(maps.Keys(c.guards)) {
		all = append(all, c.guards[version].policy)
	}
	if c.isolation != nil {
		all = append(all, c.isolation.resolved)
	}
	if c.exemptions.resolved != nil {
		all = append(all, c.exemptions.resolved)
	}
	for group := range v.localDocuments(policy.KindCIDRGroup) {
		digest += group.Version()
	}
	return all, digest + c.mode.Version()
}
