package services

import (
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/scope"
	"causeway/lb"
)

// rttFloor is added to every RTT before they are compared. Between nearby
// clusters jitter is as large as the RTT, and a new order moves UDP sockets.
const rttFloor = time.Millisecond

// clusterState holds the facts about whole clusters that affect load balancing.
type clusterState struct {
	tables *table.Tables
	self   string
	mark   func(lb.Name) // marks a service as dirty

	peers   map[string]uint8 // IDs by name
	drained map[string]bool
	// imports holds the import scopes that lack some namespace, by peer.
	imports map[string]scope.Namespaces
	// held keeps drained targets quarantined until released is signaled.
	held     bool
	released chan struct{}
	// nearest orders the peers in rtts.
	rtts    map[string]time.Duration
	nearest []string
	// sharedNearest is a copy for other goroutines.
	sharedNearest atomic.Pointer[[]string]
	// byPeer holds the services that list clusters, and byRTT those among them that
	// prefer the nearest.
	byPeer, byRTT map[lb.Name]struct{}
}

func newClusterState(tables *table.Tables, self string, mark func(lb.Name)) *clusterState {
	return &clusterState{
		peers: map[string]uint8{}, drained: map[string]bool{}, released: make(chan struct{}, 1),
		tables: tables, self: self, mark: mark, rtts: map[string]time.Duration{},
		imports: map[string]scope.Namespaces{},
		byPeer:  map[lb.Name]struct{}{}, byRTT: map[lb.Name]struct{}{},
	}
}

// HoldDrained keeps the backends of drained clusters quarantined until release is
// called once, even if a port seems to have no others. After a restart the
// datapath has backends that the tables do not have yet. Call it before Run.
func (b *Deriver) HoldDrained() (release func()) {
	b.clusters.held = true
	return func() { b.clusters.released <- struct{}{} }
}

func (c *clusterState) releaseDrained(read statedb.ReadTxn) error {
	c.held = false
	for cluster := range c.drained {
		c.markGlobal(read, cluster)
	}
	return nil
}

// onDrain marks a cluster's global services if it was drained or undrained.
func (c *clusterState) onDrain(read statedb.ReadTxn, d identity.Drain, gone bool) error {
	drained := d.Drained && !gone
	if drained == c.drained[d.Cluster] {
		return nil
	}
	c.drained[d.Cluster] = true
	if !drained {
		delete(c.drained, d.Cluster)
	}
	c.markGlobal(read, d.Cluster)
	return nil
}

func (c *clusterState) markGlobal(read statedb.ReadTxn, cluster string) {
	for row := range c.tables.Services.Prefix(read, c.tables.Services.ByKey(cluster+"/")) {
		if row.Object.Global {
			c.mark(row.Object.Name)
		}
	}
}

// onPeer marks the services that list clusters if a peer has come or gone.
func (c *clusterState) onPeer(p table.Peer, gone bool) {
	before := c.peers[p.Name]
	c.peers[p.Name] = uint8(p.ID)
	if gone {
		delete(c.peers, p.Name)
	}
	if c.peers[p.Name] != before {
		for name := range c.byPeer {
			c.mark(name)
		}
	}
}

// setImport notes a peer's import scope, and reports whether it has changed.
func (c *clusterState) setImport(p table.Peer, gone bool) (changed bool) {
	before := c.imports[p.Name]
	delete(c.imports, p.Name)
	if !gone && !p.Scope.Import.All() {
		c.imports[p.Name] = p.Scope.Import
	}
	return c.imports[p.Name] != before
}

// unimported lists the peers from which a namespace is not imported. The tables have
// none of their backends, but the datapath may have those of the previous agent.
func (c *clusterState) unimported(namespace string) (peers []string) {
	for peer, namespaces := range c.imports {
		if !namespaces.Has(namespace) {
			peers = append(peers, peer)
		}
	}
	return peers
}

// onReach notes a peer's RTT, and marks the services that prefer the nearest
// cluster if the order changes. An unreachable peer keeps its last RTT.
func (c *clusterState) onReach(_ statedb.ReadTxn, r identity.Reach, gone bool) error {
	switch {
	case gone:
		delete(c.rtts, r.Cluster)
	case r.RTT > 0 && r.Cluster != c.self:
		c.rtts[r.Cluster] = rttFloor + time.Duration(r.RTT*float64(time.Millisecond))
	default:
		return nil
	}
	order := lb.ByRTT(c.nearest, slices.Sorted(maps.Keys(c.rtts)), func(cluster string) time.Duration {
		return c.rtts[cluster]
	})
	if !slices.Equal(order, c.nearest) {
		c.nearest = order
		c.sharedNearest.Store(new(slices.Clone(order)))
		for name := range c.byRTT {
			c.mark(name)
		}
	}
	return nil
}

// trackDependencies records which facts a service depends on.
func (c *clusterState) trackDependencies(name lb.Name, r lb.Resolution) {
	delete(c.byPeer, name)
	delete(c.byRTT, name)
	if r.ByCluster {
		c.byPeer[name] = struct{}{}
	}
	if r.Nearest {
		c.byRTT[name] = struct{}{}
	}
}
