package tunnels

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/version"
)

// sessionBatchDelay coalesces session changes. A returning node causes many at once.
const sessionBatchDelay = 20 * time.Millisecond

// Deriver derives the tunnel table from the node table, this node's keys, the
// sessions and path measurements, using tunnelRules. It is incremental: a node
// change updates only that node's row.
type Deriver struct {
	tables *table.Tables
	enc    *Encryption

	follow *table.Follow
	// dirty holds the nodes whose rows must be derived again.
	dirty map[identity.NodeName]struct{}
	// sessionDependent holds the nodes whose row may change when a session is
	// established or lost, or when a proof does. recheckAt is when they are next
	// derived, or zero if neither has changed.
	sessionDependent map[identity.NodeName]struct{}
	// encrypted holds the nodes to which traffic is, or should be, encrypted.
	encrypted map[identity.NodeName]struct{}
	recheckAt time.Time
	// modeChanges records for each node whether traffic must be encrypted, and since
	// when. transitioning holds the nodes for which that changed recently.
	modeChanges   map[identity.NodeName]modeChange
	transitioning map[identity.NodeName]struct{}
	// startupModes holds the tunnel modes at the agent's start, for the nodes that it
	// has not seen since.
	startupModes map[netip.Addr]identity.TunnelMode
	// published is the mode in this node's row, which may cover more than the configured one.
	published identity.Encryption
	started   time.Time
	// aliased is Node.Aliased of this node.
	aliased []int

	mu sync.Mutex
	// paths holds the measured path MTU for pod traffic to each cluster, in
	// bytes. changed holds the clusters with unprocessed updates.
	paths   map[string]int
	changed map[string]struct{}
}

// modeChange records when encryption was last turned on or off for a node. The time
// is zero if it never was.
type modeChange struct {
	encrypted bool
	at        time.Time
}

// transitionCheckInterval is the interval for rechecking a node for which
// encryption was just turned on or off.
const transitionCheckInterval = 500 * time.Millisecond

// startupModesTTL is how long after its start an agent uses the previous tunnel
// modes.
const startupModesTTL = time.Minute

// New returns a Deriver for the tunnel table.
func New(tables *table.Tables, enc *Encryption) *Deriver {
	t := &Deriver{
		tables: tables, enc: enc, dirty: map[identity.NodeName]struct{}{},
		sessionDependent: map[identity.NodeName]struct{}{},
		encrypted:        map[identity.NodeName]struct{}{},
		paths:            map[string]int{}, changed: map[string]struct{}{},
		modeChanges:   map[identity.NodeName]modeChange{},
		transitioning: map[identity.NodeName]struct{}{},
		startupModes:  maps.Clone(enc.cfg.Before), started: time.Now(),
	}
	t.follow = table.NewFollow(tables,
		table.When(enc.changed, t.markAll),
		table.When(enc.sessionsChanged, t.recheckSoon),
		table.When(enc.cfg.Proofs.changed, t.recheckSoon),
		table.Each(tables.Peers, func(read statedb.ReadTxn, p table.Peer, _ bool) error {
			for n := range tables.Nodes.Prefix(read, tables.Nodes.ByKey(p.Name+"/")) {
				t.dirty[n.Object.NodeName()] = struct{}{}
			}
			return nil
		}),
		table.Each(tables.Nodes, func(read statedb.ReadTxn, n identity.Node, _ bool) error {
			t.dirty[n.NodeName()] = struct{}{}
			if n.Local && (!slices.Equal(n.Aliased, t.aliased) || n.Encryption != t.published) {
				t.aliased = n.Aliased
				t.published = n.Encryption
				return t.markAll(read)
			}
			return nil
		}),
	)
	return t
}

// recheckSoon schedules the nodes in sessionDependent.
func (t *Deriver) recheckSoon(statedb.ReadTxn) error {
	if t.recheckAt.IsZero() && len(t.sessionDependent) > 0 {
		t.recheckAt = time.Now().Add(sessionBatchDelay)
	}
	return nil
}

// markAll marks all nodes as dirty.
func (t *Deriver) markAll(read statedb.ReadTxn) error {
	for row := range t.tables.Nodes.All(read) {
		t.dirty[row.Object.NodeName()] = struct{}{}
	}
	return nil
}

// SetMTU records the path MTU for pod traffic to a cluster, in bytes. 0 means
// unknown or equal to this node's MTU. It never blocks.
func (t *Deriver) SetMTU(cluster string, mtu int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.paths[cluster] == mtu {
		return
	}
	t.paths[cluster] = mtu
	if mtu == 0 {
		delete(t.paths, cluster)
	}
	t.changed[cluster] = struct{}{}
	t.follow.Again()
}

// After runs f once all rows currently in the node table have been processed.
func (t *Deriver) After(ctx context.Context, f func()) { t.follow.After(ctx, f) }

// Run keeps the tunnel table up to date until ctx is done.
func (t *Deriver) Run(ctx context.Context) error { return t.follow.Run(ctx, t.step) }

// step derives the rows of the nodes that are dirty.
func (t *Deriver) step(read statedb.ReadTxn) (wakeAt time.Time, err error) {
	t.markChangedPaths(read)
	if !t.recheckAt.IsZero() && !time.Now().Before(t.recheckAt) {
		maps.Copy(t.dirty, t.sessionDependent)
		t.recheckAt = time.Time{}
	}
	if len(t.dirty) == 0 {
		return t.recheckAt, nil
	}
	txn := t.tables.DB.WriteTxn(t.tables.Tunnels)
	defer txn.Abort()
	rules := t.enc.rules()
	rules.self.Aliased = t.aliased
	rules.self.Encryption = t.published
	for name := range t.dirty {
		row, _, exists := t.tables.Nodes.Get(txn, t.tables.Nodes.ByKey(name.String()))
		if exists {
			err = t.put(txn, rules, row.Object)
		} else {
			delete(t.sessionDependent, name)
			delete(t.encrypted, name)
			delete(t.modeChanges, name)
			delete(t.transitioning, name)
			err = table.Remove(txn, t.tables.Tunnels, name.String())
		}
		if err != nil {
			return t.recheckAt, err
		}
	}
	txn.Commit()
	clear(t.dirty)
	t.enc.setNeeded(len(t.encrypted) > 0)
	if t.recheckAt.IsZero() && len(t.transitioning) > 0 {
		t.recheckAt = time.Now().Add(transitionCheckInterval)
	}
	return t.recheckAt, nil
}

// put writes a node's row.
func (t *Deriver) put(txn statedb.WriteTxn, rules tunnelRules, n identity.Node) error {
	name := n.NodeName()
	var before *identity.Tunnel
	if row, _, ok := t.tables.Tunnels.Get(txn, t.tables.Tunnels.ByKey(name.String())); ok {
		before = &row.Object
	}
	t.mu.Lock()
	path := t.paths[n.Cluster]
	t.mu.Unlock()
	row := rules.derive(n, before, t.sinceModeChange(rules, n), path, func(p slotPair) bool {
		return t.enc.hasSession(name, p)
	})
	delete(t.sessionDependent, name)
	delete(t.encrypted, name)
	if !row.Self && rules.encrypts(n) {
		t.encrypted[name] = struct{}{}
	}
	delete(t.transitioning, name)
	if row.Either {
		t.transitioning[name] = struct{}{}
	}
	if row.Either || (row.Mode == identity.TunnelWireGuard && len(rules.slots)*len(n.TunnelKeys) > 1) {
		t.sessionDependent[name] = struct{}{}
	}

	peer, _, isPeer := t.tables.Peers.Get(txn, t.tables.Peers.ByKey(n.Cluster))
	row.Exempt06 = isPeer && peer.Object.Exempts06(n)

	if needsProof(n, rules.self.Cluster) {
		t.placeAddress(&row, n)
	}
	_, err := table.Put(txn, t.tables.Tunnels, row, identity.Tunnel.Equal)
	return err
}

// placeAddress decides whether pods' packets to the IP of a peer's node take its tunnel.
func (t *Deriver) placeAddress(row *identity.Tunnel, n identity.Node) {
	proven, final := t.enc.cfg.Proofs.holds(n)
	if !final {
		t.sessionDependent[n.NodeName()] = struct{}{}
	}

	// Plain VXLAN goes to the address itself, whereas WireGuard follows the node's key.
	proven = proven || row.Mode == identity.TunnelPlain
	if !n.AddressAliased {
		row.Unproven = !proven
		return
	}

	// A node of 0.6.0 would take pods' connections to its real IP past the network's firewalls.
	row.AtAddress = proven && !n.Uninstalled && !version.IsPrevious(n.Release)
}

// sinceModeChange returns how long ago encryption was turned on or off for a
// node. For a node seen for the first time, the kernel state at the agent's
// start shows whether it changed.
func (t *Deriver) sinceModeChange(rules tunnelRules, n identity.Node) time.Duration {
	name := n.NodeName()
	encrypts := rules.encrypts(n)
	last, known := t.modeChanges[name]
	if !known {
		last.encrypted = encrypts
		if was, exists := t.startupModes[n.Address]; exists && time.Since(t.started) < startupModesTTL {
			last.encrypted = was == identity.TunnelWireGuard
		}
		delete(t.startupModes, n.Address) // a node that leaves and returns counts as new
	}
	if last.encrypted != encrypts {
		last = modeChange{encrypts, time.Now()}
	}
	t.modeChanges[name] = last
	return time.Since(last.at)
}

// markChangedPaths marks the nodes of clusters whose path MTU has changed as dirty.
func (t *Deriver) markChangedPaths(read statedb.ReadTxn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for cluster := range t.changed {
		for row := range t.tables.Nodes.Prefix(read, t.tables.Nodes.ByKey(cluster+"/")) {
			t.dirty[row.Object.NodeName()] = struct{}{}
		}
	}
	clear(t.changed)
}

// Moved reports whether a tunnel now maps to a different kernel entry, so that
// the old entry must be deleted.
func Moved(old, now identity.Tunnel) bool {
	switched := len(now.Dual) > 0 && !slices.Equal(old.RealPodCIDRs, now.RealPodCIDRs) // to or from real IPs
	if switched {
		old.PodCIDRs = now.PodCIDRs
	}
	if switched || old.Path != now.Path {
		// Each target replaces the node's addresses in place. Without its routes, even
		// briefly, the host's packets to the node's pods would take the default route.
		old.Address = now.Address
		old.RealAddress = now.RealAddress
		old.AddressAliased = now.AddressAliased
	}
	return old.Address != now.Address || old.Chained != now.Chained || old.ClusterID != now.ClusterID ||
		!slices.Equal(old.Routed(), now.Routed()) || !slices.Equal(old.AddressAliases(), now.AddressAliases())
}
