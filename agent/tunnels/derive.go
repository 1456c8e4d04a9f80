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
)

// sessionPause coalesces session changes. A returning node causes many at once.
const sessionPause = 20 * time.Millisecond

// Deriver derives the tunnel table from the node table, this node's keys, the
// sessions and path measurements, using tunnelRules. It is incremental: a node
// change updates only that node's row.
type Deriver struct {
	tables *table.Tables
	enc    *Encryption

	follow *table.Follow
	// dirty holds the nodes whose rows must be derived again.
	dirty map[identity.NodeName]struct{}
	// unsettled holds the nodes whose tunnel may switch keys when a session is
	// established or lost. settle is when they are next derived, or zero if no
	// session has changed.
	unsettled map[identity.NodeName]struct{}
	// encrypted holds the nodes to which traffic is, or should be, encrypted.
	encrypted map[identity.NodeName]struct{}
	settle    time.Time
	// turns records for each node whether traffic must be encrypted, and since
	// when. turning holds the nodes for which that changed recently.
	turns   map[identity.NodeName]turn
	turning map[identity.NodeName]struct{}
	// before holds the tunnel modes at the agent's start, for the nodes that it
	// has not seen since.
	before map[netip.Addr]identity.TunnelMode
	began  time.Time
	// aliased is Node.Aliased of this node.
	aliased []int

	mu sync.Mutex
	// paths holds the measured path MTU for pod traffic to each cluster, in
	// bytes. changed holds the clusters with unprocessed updates.
	paths   map[string]int
	changed map[string]struct{}
}

// turn records when encryption was last turned on or off for a node. The time
// is zero if it never was.
type turn struct {
	encrypted bool
	at        time.Time
}

// turnPause is the interval for rechecking a node for which encryption was just
// turned on or off.
const turnPause = 500 * time.Millisecond

// beforeTime is how long after its start an agent uses the previous tunnel
// modes.
const beforeTime = time.Minute

// New returns a Deriver for the tunnel table.
func New(tables *table.Tables, enc *Encryption) *Deriver {
	t := &Deriver{
		tables: tables, enc: enc, dirty: map[identity.NodeName]struct{}{}, unsettled: map[identity.NodeName]struct{}{},
		encrypted: map[identity.NodeName]struct{}{},
		paths:     map[string]int{}, changed: map[string]struct{}{}, turns: map[identity.NodeName]turn{},
		turning: map[identity.NodeName]struct{}{},
		before:  maps.Clone(enc.cfg.Before), began: time.Now(),
	}
	t.follow = table.NewFollow(tables,
		table.When(enc.changed, t.allChanged),
		table.When(enc.sessionsChanged, func(statedb.ReadTxn) error {
			if t.settle.IsZero() && len(t.unsettled) > 0 {
				t.settle = time.Now().Add(sessionPause)
			}
			return nil
		}),
		table.Each(tables.Nodes, func(read statedb.ReadTxn, n identity.Node, _ bool) error {
			t.dirty[n.NodeName()] = struct{}{}
			if n.Local && !slices.Equal(n.Aliased, t.aliased) {
				t.aliased = n.Aliased
				return t.allChanged(read)
			}
			return nil
		}),
	)
	return t
}

// allChanged marks all nodes as dirty.
func (t *Deriver) allChanged(read statedb.ReadTxn) error {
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
func (t *Deriver) step(read statedb.ReadTxn) (again time.Time, err error) {
	t.pathsChanged(read)
	if !t.settle.IsZero() && !time.Now().Before(t.settle) {
		maps.Copy(t.dirty, t.unsettled)
		t.settle = time.Time{}
	}
	if len(t.dirty) == 0 {
		return t.settle, nil
	}
	txn := t.tables.DB.WriteTxn(t.tables.Tunnels)
	defer txn.Abort()
	rules := t.enc.rules()
	rules.self.Aliased = t.aliased
	for name := range t.dirty {
		row, _, there := t.tables.Nodes.Get(txn, t.tables.Nodes.ByKey(name.String()))
		if there {
			err = t.put(txn, rules, row.Object)
		} else {
			delete(t.unsettled, name)
			delete(t.encrypted, name)
			delete(t.turns, name)
			delete(t.turning, name)
			err = table.Remove(txn, t.tables.Tunnels, name.String())
		}
		if err != nil {
			return t.settle, err
		}
	}
	txn.Commit()
	clear(t.dirty)
	t.enc.ask(len(t.encrypted) > 0)
	if t.settle.IsZero() && len(t.turning) > 0 {
		t.settle = time.Now().Add(turnPause)
	}
	return t.settle, nil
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
	row := rules.derive(n, before, t.turned(rules, n), path, func(p pair) bool { return t.enc.shaken(name, p) })
	delete(t.unsettled, name)
	delete(t.encrypted, name)
	if !row.Self && rules.encrypts(n) {
		t.encrypted[name] = struct{}{}
	}
	delete(t.turning, name)
	if row.Either {
		t.turning[name] = struct{}{}
	}
	if row.Either || row.Mode == identity.TunnelWireGuard && len(rules.slots)*len(n.TunnelKeys) > 1 {
		t.unsettled[name] = struct{}{}
	}
	_, err := table.Put(txn, t.tables.Tunnels, row, identity.Tunnel.Equal)
	return err
}

// turned returns how long ago encryption was turned on or off for a node. For a
// node seen for the first time, the kernel state at the agent's start shows
// whether it changed.
func (t *Deriver) turned(rules tunnelRules, n identity.Node) time.Duration {
	name, encrypts := n.NodeName(), rules.encrypts(n)
	last, known := t.turns[name]
	if !known {
		last.encrypted = encrypts
		if was, there := t.before[n.Address]; there && time.Since(t.began) < beforeTime {
			last.encrypted = was == identity.TunnelWireGuard
		}
		delete(t.before, n.Address) // a node that leaves and returns counts as new
	}
	if last.encrypted != encrypts {
		last = turn{encrypts, time.Now()}
	}
	t.turns[name] = last
	return time.Since(last.at)
}

// pathsChanged marks the nodes of clusters whose path MTU has changed as dirty.
func (t *Deriver) pathsChanged(read statedb.ReadTxn) {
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
	return old.Address != now.Address || old.Chained != now.Chained || old.ClusterID != now.ClusterID ||
		!slices.Equal(old.Routed(), now.Routed()) || !slices.Equal(old.AddressAliases(), now.AddressAliases())
}
