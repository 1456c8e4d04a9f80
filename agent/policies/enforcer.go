package policies

import (
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/lb"
	"causeway/policy"
	"causeway/policy/manifest"
)

const (
	// storePatience is how long a start waits for stores before it goes by what was kept.
	storePatience = 3 * time.Second
	// lookAgain is how often it is looked whether policies have been read, and tryAgain how
	// often what has failed is tried.
	lookAgain, tryAgain = 10 * time.Millisecond, 5 * time.Second
)

// enforcer follows the tables into the kernel. All but settling is its loop's.
type enforcer struct {
	cfg      Config
	follow   *table.Follow
	settling atomic.Bool
	listed   <-chan struct{} // closed when the own store's documents have been read
	publish  func(*inForce)
	started  time.Time

	kept     *kept
	catalog  catalog
	compiler compiler
	kernel   kernel
	now      inForce
	changed  changes
	retry    time.Time
}

// changes are what has happened since the last step.
type changes struct {
	policies, namespaces map[policy.Ref]bool
	identities           map[identity.Number]bool
	// referred are the kinds of which an object has changed that policies may refer to.
	referred             map[string]bool
	catalog, pods, ports bool
}

func noChanges() changes {
	return changes{policies: map[policy.Ref]bool{}, namespaces: map[policy.Ref]bool{}, identities: map[identity.Number]bool{}, referred: map[string]bool{}}
}

func newEnforcer(cfg Config, m kernelMaps, kept *kept, listed <-chan struct{}, publish func(*inForce)) *enforcer {
	e := &enforcer{cfg: cfg, kept: kept, listed: listed, publish: publish, started: time.Now(), changed: noChanges(), kernel: newKernel(cfg, m)}
	e.kernel.requestFrontends() // before those of the previous agent are pruned
	e.catalog = catalog{entries: map[string]*entry{}, found: kept.Found, remote: kept.Remote, mesh: cfg.Mesh}
	e.catalog.lifelines.written = manifest.Lifelines(cfg.Node.Cluster, cfg.MeshPorts, cfg.StorePorts)
	e.catalog.wireGuardPorts = cfg.WireGuardPorts
	allowTransit(e.catalog.lifelines.written, cfg.TransitPort)
	if cfg.Node.Chained {
		allowPrimaryOverlay(e.catalog.lifelines.written)
	}
	e.compiler.held, e.changed.catalog = kept.Ports, true
	t, c := cfg.Tables, &e.changed
	e.follow = table.NewFollow(t,
		on(t.Documents, e.noteDocument),
		on(t.Endpoints, func(identity.Endpoint) { c.pods = true }),
		on(t.Identities, func(id identity.Identity) {
			c.identities[id.Number], c.ports = true, c.ports || e.compiler.isNewPort(id.Labels)
		}),
		on(t.Addresses, func(a identity.Address) {
			c.ports, c.catalog = c.ports || e.compiler.byAddress, c.catalog || e.catalog.draining[a.Prefix.Addr()]
		}),
		on(t.Peers, func(table.Peer) { c.catalog = true }),
		on(t.Backends, func(b lb.Backend) { c.catalog = c.catalog || e.catalog.byAddress[b.Service] }),
		on(t.Services, func(lb.Service) { c.referred[policy.KindService] = true }),
		on(t.Nodes, func(identity.Node) { c.referred[policy.KindNode], c.pods = true, c.pods || cfg.Node.Chained }),
	)
	return e
}

func on[T any](rows table.Table[T], note func(T)) table.Input {
	return table.Each(rows, func(_ statedb.ReadTxn, row T, _ bool) error { note(row); return nil })
}

func (e *enforcer) noteDocument(d policy.Document) {
	switch c := &e.changed; {
	case d.IsPolicy():
		c.policies[d.Ref], c.catalog = true, true
	case d.Kind == policy.KindNamespace:
		c.namespaces[d.Ref], c.pods = true, c.pods || d.Cluster == e.cfg.Node.Cluster
	case d.Kind == policy.KindNode, d.Kind == policy.KindService:
		c.referred[d.Kind] = true
	default:
		c.catalog = true
	}
}

// settled tells whether the tables have all that the stores of all clusters do.
func (e *enforcer) settled() bool {
	all := append(e.cfg.Mesh.Names(), e.cfg.Node.Cluster)
	return !slices.ContainsFunc(all, func(cluster string) bool { return !e.cfg.Mesh.Settled(cluster) })
}

// informed tells whether enough has been read for the kernel to be told anything. Until
// then it keeps what it has.
func (e *enforcer) informed() bool {
	k, waited := e.cfg.Kubernetes, time.Since(e.started) > storePatience
	if k != nil && !k.Listed() {
		return false
	}
	select {
	case <-e.listed:
		return waited || e.settled() || !e.kernel.maps.Loaded() && !e.expectsGuests()
	default:
		return waited && (e.kept.existed || k != nil)
	}
}

func (e *enforcer) expectsGuests() bool {
	return len(slices.Collect(e.cfg.view().own(policy.KindConsent))) > 0
}

func (e *enforcer) step(read statedb.ReadTxn) (time.Time, error) {
	v, c, first := e.cfg.view(), &e.changed, e.now.entries == nil
	// What has been read may have come after this step's look at the tables.
	if first && (!e.informed() || v.Documents.Revision(read) != v.Documents.Revision(v.DB.ReadTxn())) {
		return time.Now().Add(max(lookAgain, min(time.Since(e.started)/20, time.Second))), nil
	}
	isWhole := v.kubernetes || e.cfg.Mesh.Settled(v.cluster)
	if e.settling.Swap(false) {
		if e.settled() {
			e.compiler.held = nil
		}
		if err := e.kept.dropStale(); err != nil {
			return time.Time{}, err
		}
		c.catalog, c.ports, e.kernel.untidy = true, true, true
	}
	for kind := range c.referred {
		c.catalog = c.catalog || e.catalog.refersTo(kind)
	}
	began, primary := time.Now(), e.now.primary
	if due := e.catalog.drained; !due.IsZero() && !began.Before(due) {
		c.catalog = true
	}
	if v = e.cfg.view(); c.catalog && !e.readCatalog(v, isWhole) {
		return time.Now().Add(lookAgain), nil
	}
	again := len(e.kernel.problems) > 0 && !time.Now().Before(e.retry)
	if c.catalog || c.pods || c.ports || again {
		e.compiler.begin(v, c.ports)
		if e.now.primary = ciliumPrimary; !e.cfg.Cilium {
			e.now.primary = findPrimary(v, e.cfg.Node.Chained, e.kernel.maps)
		}
		e.markOptional()
		e.kernel.apply(v, e.wanted(v))
		e.needKeys(v)
		e.now.history = e.now.history.with(e.now.policies, began, time.Now())
		e.retry = time.Now().Add(tryAgain)
	}
	if c.referred[policy.KindNode] {
		e.kernel.updatePodCIDRs(v)
	}
	e.kernel.identify(v, c.identities, c.namespaces)
	e.tell(c.catalog || primary != e.now.primary)
	if c.catalog || c.pods || c.ports {
		e.kept.save(v, e.catalog.found, e.compiler.ports, e.catalog.remote)
	}
	e.changed = noChanges()
	next := e.kernel.tidy(v)
	if len(e.kernel.problems) > 0 && next.IsZero() {
		next = e.retry
	}
	return earliest(next, e.catalog.drained), nil
}

// readCatalog returns false while objects are being listed that a policy refers to.
func (e *enforcer) readCatalog(v view, isWhole bool) bool {
	e.catalog.read(v, e.changed.policies)
	clear(e.changed.policies)
	if k := e.cfg.Kubernetes; k != nil {
		keys, kinds := map[string]bool{}, map[string]bool{}
		for _, one := range e.catalog.entries {
			maps.Copy(keys, one.keys)
			for kind, needed := range one.kinds {
				kinds[kind] = kinds[kind] || needed
			}
		}
		if k.Keep(kinds); !k.Follow(kinds) {
			return false
		}
		k.UseLabels(keys)
	}
	e.catalog.resolve(e.cfg.view(), isWhole)
	e.now.entries, e.now.remote = maps.Clone(e.catalog.entries), e.catalog.remote
	e.now.policies, e.now.digest = e.catalog.counting(v)
	return true
}

// wanted returns the node and all its pods with their sets.
func (e *enforcer) wanted(v view) (all []wanted) {
	node, end := wanted{Endpoint: identity.Endpoint{IfIndex: datapath.NodeLink, Identity: identity.Host}}, policy.Node(v.cluster, v.node, e.cfg.Node.Address)
	if slices.ContainsFunc(policy.Selecting(e.now.policies, &end), func(p *policy.Policy) bool { return p != e.catalog.lifelines.resolved }) {
		node.enforced, node.audited = e.compiler.setsOf(e.now.policies, end)
		node.scope = e.now.primary.scope(e.now.policies, end)
	}
	all = append(all, node)
	for ep := range below(v, v.Endpoints, "") {
		pod := v.pod(v.cluster, ep.Labels)
		w := wanted{Endpoint: *ep, scope: e.now.primary.scope(e.now.policies, pod)}
		w.enforced, w.audited = e.compiler.setsOf(e.now.policies, pod)
		all = append(all, w)
	}
	return all
}

// tell shows others what is in force, if that has changed.
func (e *enforcer) tell(changed bool) {
	if !changed && maps.Equal(e.now.problems, e.kernel.problems) {
		return
	}
	for key, problem := range e.kernel.problems {
		if e.now.problems[key] != problem {
			e.cfg.Log.Error(problem)
		}
	}
	e.now.problems, e.now.unjudged, e.now.replaced = maps.Clone(e.kernel.problems), maps.Clone(e.kernel.unjudged), make(chan struct{})
	now := e.now
	e.publish(&now)
}
