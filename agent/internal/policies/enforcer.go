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
	"causeway/internal/wait"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/policy"
	"causeway/policy/manifest"
)

const (
	// storeSyncTimeout is how long a starting agent waits for etcd before it
	// uses the saved state.
	storeSyncTimeout = 3 * time.Second
	// pollInterval is the time between checks of whether policies have been
	// read, and retryInterval the time between retries of failed writes.
	pollInterval, retryInterval = 10 * time.Millisecond, 5 * time.Second
)

// enforcer syncs the kernel with the tables. Except for the atomic ones, its fields
// belong to its loop.
type enforcer struct {
	cfg         Config
	follow      *table.Follow
	syncChanged atomic.Bool
	unsaved     atomic.Bool     // The durable set has changed, perhaps only in its versions.
	listed      <-chan struct{} // closed when the local etcd's documents have been read
	publish     func(*snapshot)
	plan        atomic.Pointer[plan]
	started     time.Time
	// pluginMode is nil unless the primary CNI plugin decides the mode.
	pluginMode func() (policy.Mode, bool)

	saved    *savedState
	catalog  catalog
	compiler compiler
	kernel   kernelSync
	state    snapshot
	changed  changes
	retryAt  time.Time
	// guardRows holds the pod guards of the rows that have any.
	guardRows map[routing.ID][]routing.PodGuard
	unmarked  unmarkedProxies
	// authSynced is true once the kernel has the roles of state.auth.
	authSynced bool
	// asks is true while the kernel has nodes to ask. published is the last argument of Config.PublishDenials.
	asks      bool
	published *identity.PodDenials
}

// changes accumulates the table changes since the last step.
type changes struct {
	policies, namespaces map[policy.Ref]bool
	identities           map[identity.Number]bool
	// clusters holds those with changed nodes or namespaces.
	clusters map[string]bool
	// referred holds the kinds of changed objects that policies may refer to.
	referred                     map[string]bool
	catalog, pods, ports, guards bool
}

func newChanges() changes {
	return changes{
		policies: map[policy.Ref]bool{}, namespaces: map[policy.Ref]bool{}, identities: map[identity.Number]bool{},
		clusters: map[string]bool{}, referred: map[string]bool{},
	}
}

func newEnforcer(
	cfg Config, m KernelMaps, saved *savedState, listed <-chan struct{}, publish func(*snapshot),
) *enforcer {
	e := &enforcer{
		cfg: cfg, saved: saved, listed: listed, publish: publish, started: time.Now(), changed: newChanges(),
		kernel: newKernelSync(cfg, m), guardRows: map[routing.ID][]routing.PodGuard{},
		unmarked: newUnmarkedProxies(cfg.Proxies06),
	}
	e.plan.Store(&plan{replaced: make(chan struct{})})
	e.kernel.requestFrontends() // before those of the previous agent are pruned
	e.catalog = catalog{entries: map[string]*entry{}, references: saved.Found, remote: saved.Remote, mesh: cfg.Mesh}
	e.catalog.exemptions.parsed = manifest.Lifelines(cfg.Node.Cluster, cfg.MeshPorts, cfg.StorePorts)
	e.catalog.wireGuardPorts = cfg.WireGuardPorts
	allowTransit(e.catalog.exemptions.parsed, cfg.TransitPort)
	e.catalog.clusterPorts = clusterPorts(cfg.Node.Chained)
	e.compiler.savedPorts = saved.Ports
	e.changed.catalog = true
	t := cfg.Tables
	c := &e.changed
	e.follow = table.NewFollow(t,
		onChange(t.Documents, e.onDocument),
		onChange(t.Endpoints, func(identity.Endpoint) { c.pods = true }),
		onChange(t.Identities, func(id identity.Identity) {
			c.identities[id.Number], c.ports = true, c.ports || e.compiler.isNewPort(id.Labels)
		}),
		table.While(t.Addresses,
			func() bool { return e.compiler.byAddress || len(e.catalog.draining) > 0 },
			func(a identity.Address) {
				c.ports, c.catalog = c.ports || e.compiler.byAddress, c.catalog || e.catalog.draining[a.Prefix.Addr()]
			},
			func() {
				c.ports = true
				c.catalog = true
			}),
		onChange(t.Peers, func(table.Peer) { c.catalog = true }),
		table.While(t.Backends,
			func() bool { return len(e.catalog.byAddress) > 0 },
			func(b lb.Backend) { c.catalog = c.catalog || e.catalog.byAddress[b.Service] },
			func() { c.catalog = true }),
		table.Each(t.GatewayRoutes, func(_ statedb.ReadTxn, row *routing.Route, gone bool) error {
			e.noteGuards(row, gone)
			return nil
		}),
		onChange(t.Services, func(lb.Service) { c.referred[policy.KindService] = true }),
		onChange(t.Nodes, func(n identity.Node) {
			c.clusters[n.Cluster] = true
			c.referred[policy.KindNode] = true
			c.pods = c.pods || cfg.Node.Chained
		}),
	)
	switch {
	case cfg.Kubernetes == nil || cfg.Mode.Enforcement != "":
	case cfg.Cilium:
		e.pluginMode = cfg.Kubernetes.FollowCilium(e.follow.Again)
	case cfg.Node.Chained:
		e.pluginMode = cfg.Kubernetes.FollowPlugin(e.follow.Again)
	}
	return e
}

func onChange[T any](rows table.Table[T], handle func(T)) table.Input {
	return table.Each(rows, func(_ statedb.ReadTxn, row T, _ bool) error { handle(row); return nil })
}

func (e *enforcer) onDocument(d policy.Document) {
	switch c := &e.changed; {
	case d.IsPolicy():
		c.policies[d.Ref] = true
		c.catalog = true
	case d.Kind == policy.KindNamespace:
		c.clusters[d.Cluster] = true
		c.namespaces[d.Ref] = true
		c.pods = c.pods || d.Cluster == e.cfg.Node.Cluster
	case d.Kind == policy.KindNode, d.Kind == policy.KindService:
		c.referred[d.Kind] = true
		c.pods = c.pods || (d.Kind == policy.KindNode && d.Name == e.cfg.Node.Name) // Its addresses are compiled.
	default:
		c.catalog = true
	}
}

// allSynced reports whether the tables are synced with every cluster's etcd.
func (e *enforcer) allSynced() bool {
	all := append(e.cfg.Mesh.Names(), e.cfg.Node.Cluster)
	return !slices.ContainsFunc(all, func(cluster string) bool { return !e.cfg.Mesh.Settled(cluster) })
}

// readyToApply reports whether enough has been read to update the kernel. Until
// then, the kernel keeps the previous agent's state.
func (e *enforcer) readyToApply() bool {
	k := e.cfg.Kubernetes
	waited := time.Since(e.started) > storeSyncTimeout
	if k != nil && !k.Listed() {
		return false
	}
	select {
	case <-e.listed:
		if !waited && e.cfg.HasRoutes != nil && !e.cfg.HasRoutes() {
			return false
		}
		return waited || e.allSynced() || (!e.acceptsSharedPolicies() && (!e.kernel.maps.Loaded() || e.canSkipPeers()))
	default:
		// After a reboot, waiting for an etcd that is down leaves the host unprotected.
		unprotected := k == nil && !e.kernel.maps.Loaded() && e.cfg.Store.Status().LastError != ""
		return (waited || unprotected) && (e.saved.existed || k != nil)
	}
}

func (e *enforcer) acceptsSharedPolicies() bool {
	return len(slices.Collect(e.cfg.view().localDocuments(policy.KindConsent))) > 0
}

func (e *enforcer) step(read statedb.ReadTxn) (time.Time, error) {
	v := e.cfg.view()
	c := &e.changed
	first := e.state.entries == nil
	// The listing may have arrived after this step's snapshot was taken.
	isCurrent := func() bool { return revisionsOf(v, read) == revisionsOf(v, v.DB.ReadTxn()) }
	if !e.syncMode() || (first && (!e.readyToApply() || !isCurrent())) {
		return time.Now().Add(max(pollInterval, min(time.Since(e.started)/20, time.Second))), nil
	}
	synced := v.kubernetes || e.cfg.Mesh.Settled(v.cluster)
	if e.syncChanged.Swap(false) {
		if e.allSynced() {
			e.compiler.savedPorts = nil
		}
		if err := e.saved.dropStale(); err != nil {
			return time.Time{}, err
		}
		c.catalog = true
		c.ports = true
		e.kernel.needsGC = true
	}
	e.syncOmissions()
	e.syncGuards(v)
	for kind := range c.referred {
		c.catalog = c.catalog || e.catalog.refersTo(kind)
	}
	began := time.Now()
	primary := e.state.primary
	auth := len(e.state.auth)
	if due := e.catalog.nextExpiry; !due.IsZero() && !began.Before(due) {
		c.catalog = true
	}
	v = e.cfg.view()
	if c.catalog && !e.readCatalog(v, synced) {
		return time.Now().Add(pollInterval), nil
	}
	e.publishPlan(v, revisionsOf(v, read))
	retry := len(e.kernel.problems) > 0 && !time.Now().Before(e.retryAt)
	if c.catalog || c.pods || c.ports || retry {
		e.compiler.begin(v, c.ports)
		e.state.primary = ciliumPrimary
		if !e.cfg.Cilium {
			e.state.primary = findPrimary(v, e.cfg.Node.Chained, e.kernel.maps)
		}
		e.state.mode = e.catalog.mode
		e.state.mode.BetweenClusters = e.state.primary == ciliumPrimary || e.state.mode.Plugin != ""
		e.markOptional()
		e.syncAuthentication(v) // first, so that no rule waits for its tunnel
		e.kernel.apply(v, e.desiredSubjects(v), e.mustRejectSpoofing())
		e.needKeys(v)
		e.state.history = e.state.history.with(e.state.policies, began, time.Now())
		e.retryAt = time.Now().Add(retryInterval)
	} else {
		e.syncAuthentication(v)
	}
	if c.catalog || c.pods || c.ports || retry || c.referred[policy.KindNode] {
		e.syncAskedNodes(v)
		e.syncOrigins()
	}
	if c.referred[policy.KindNode] {
		e.kernel.updatePodCIDRs(v)
	}
	e.kernel.updateIdentities(v, c.identities, c.namespaces)
	e.publishSnapshot(c.catalog || primary != e.state.primary || auth != len(e.state.auth))
	unsaved := e.unsaved.Swap(false)
	if unsaved || c.catalog || c.pods || c.ports {
		e.saved.save(e.catalog.references, e.compiler.ports, e.catalog.remote)
	}
	e.changed = newChanges()
	next := e.kernel.gc(v)
	if len(e.kernel.problems) > 0 && next.IsZero() {
		next = e.retryAt
	}
	return wait.Earliest(wait.Earliest(next, e.unmarked.due), e.catalog.nextExpiry), nil
}

// readCatalog returns false while objects that a policy refers to are still
// being listed.
func (e *enforcer) readCatalog(v view, synced bool) bool {
	e.catalog.update(v, e.changed.policies)
	clear(e.changed.policies)
	if k := e.cfg.Kubernetes; k != nil {
		kinds := map[string]bool{}
		for _, one := range e.catalog.all {
			for kind, needed := range one.kinds {
				kinds[kind] = kinds[kind] || needed
			}
		}
		k.Keep(kinds)
		if !k.Follow(kinds) {
			return false
		}
	}
	e.catalog.resolve(e.cfg.view(), synced)
	if k := e.cfg.Kubernetes; k != nil {
		k.UseLabels(e.catalog.usedLabels())
	}
	before := e.state
	e.state.entries = maps.Clone(e.catalog.entries)
	e.state.remote = e.catalog.remote
	e.state.guards = e.catalog.guards
	e.state.admitsUnmarked = len(e.unmarked.addresses) > 0
	e.state.policies, e.state.digest = e.catalog.active(v)
	e.state.rollout = rolloutAfter(&before, &e.state)
	return true
}

// desiredSubjects returns the node and all of its pods, with their sets.
func (e *enforcer) desiredSubjects(v view) (all []desiredSubject) {
	node := desiredSubject{IfIndex: datapath.NodeLink, Identity: identity.Host}
	end := policy.Node(v.cluster, v.node, e.cfg.Node.Address)
	if e.selectsNode(v) {
		node.enforced, node.audited = e.compiler.setsOf(e.state.policies, end)
		node.lifelines = e.lifelineSet(end)
		node.scope = e.state.primary.scope(e.state.policies, end)
	}
	all = append(all, node)

	// The tables lack this node until etcd has been read.
	addresses := append(v.addressesOfNode(v.node), e.cfg.Node.Address, e.cfg.Node.OtherAddress)
	for ep := range withPrefix(v, v.Endpoints, "") {
		pod := v.pod(v.cluster, ep.Labels)
		pod.NodeAddresses = addresses
		tr := desiredSubject{Endpoint: *ep, scope: e.state.primary.scope(e.state.policies, pod)}
		tr.enforced, tr.audited = e.compiler.setsOf(e.state.policies, pod)
		tr.scope.Tunneled = e.state.auth.roleOf(pod) != datapath.AuthRole{}
		all = append(all, tr)
	}
	return all
}

// selectsNode reports whether the node has a policy, apart from what is always allowed.
func (e *enforcer) selectsNode(v view) bool {
	end := policy.Node(v.cluster, v.node, e.cfg.Node.Address)
	return slices.ContainsFunc(policy.Selecting(e.state.policies, &end), func(p *policy.Policy) bool {
		return p != e.catalog.exemptions.resolved
	})
}

// publishSnapshot publishes the applied state if it has changed.
func (e *enforcer) publishSnapshot(changed bool) {
	if !changed && maps.Equal(e.state.problems, e.kernel.problems) {
		return
	}
	for key, problem := range e.kernel.problems {
		if e.state.problems[key] != problem {
			e.cfg.Log.Error(problem)
		}
	}
	e.state.problems = maps.Clone(e.kernel.problems)
	e.state.unenforced = maps.Clone(e.kernel.unenforced)
	e.state.replaced = make(chan struct{})
	now := e.state
	e.publish(&now)
}
