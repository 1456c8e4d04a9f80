package clustermesh

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/kvstore"
)

const (
	// rosterInterval is the minimum interval between updates of a Roster.
	rosterInterval = 200 * time.Millisecond
	// minShared is the minimum number of nodes for sharing watches on peers.
	// With fewer, each node would be its own proxy.
	minShared = 3
)

// Roster lists the local cluster's live agents. Work that the cluster needs only
// once is assigned by it, without an election, so that it does not depend on etcd.
// Agents may disagree for a moment, so such work must be safe to do twice.
type Roster struct {
	tables *table.Tables
	self   identity.NodeName
	live   atomic.Pointer[[]rosterNode] // by name
}

type rosterNode struct {
	name string
	// proxy is the node's peering API, which forwards peers' etcds.
	proxy netip.AddrPort
}

// NewRoster returns an empty Roster. Run fills it.
func NewRoster(tables *table.Tables, self identity.NodeName) *Roster {
	r := &Roster{tables: tables, self: self}
	r.live.Store(new([]rosterNode))
	return r
}

// Run calls changed now and whenever the roster has changed, until ctx is done.
func (r *Roster) Run(ctx context.Context, changed func()) {
	for first := true; ; first = false {
		live, nodesChanged, livenessChanged := r.read()
		if old := r.live.Swap(&live); first || !slices.Equal(*old, live) {
			changed()
		}
		select {
		case <-time.After(rosterInterval):
		case <-ctx.Done():
			return
		}
		select {
		case <-nodesChanged:
		case <-livenessChanged:
		case <-ctx.Done():
			return
		}
	}
}

func (r *Roster) read() (live []rosterNode, nodesChanged, livenessChanged <-chan struct{}) {
	t := r.tables
	txn := r.tables.DB.ReadTxn()
	prefix := r.self.Cluster + "/"
	lives, livenessChanged := t.Liveness.PrefixWatch(txn, t.Liveness.ByKey(prefix))
	down := map[string]bool{}
	for row := range lives {
		if l := row.Object; l.State != identity.NodeAlive {
			down[l.Node] = true
		}
	}

	nodes, nodesChanged := t.Nodes.PrefixWatch(txn, t.Nodes.ByKey(prefix))
	for row := range nodes {
		n := row.Object
		if down[n.Name] && n.Name != r.self.Node {
			continue
		}
		live = append(live, rosterNode{name: n.Name, proxy: netip.AddrPortFrom(n.Address, n.PeeringPort)})
	}
	slices.SortFunc(live, func(a, b rosterNode) int { return cmp.Compare(a.name, b.name) })
	return live, nodesChanged, livenessChanged
}

// Nodes returns the number of live agents.
func (r *Roster) Nodes() int { return len(*r.live.Load()) }

// Rank returns how many live agents come before this one. It is 0 for the first.
func (r *Roster) Rank() int {
	rank, _ := slices.BinarySearchFunc(*r.live.Load(), r.self.Node, func(n rosterNode, name string) int {
		return cmp.Compare(n.name, name)
	})
	return rank
}

// Proxies returns the nodes that forward a peer's etcd, in order of preference,
// or none if the cluster is too small. Rendezvous hashing spreads the peers over
// the nodes, and moves as few as possible when a node comes or goes.
func (r *Roster) Proxies(peer string) []kvstore.Proxy {
	type ranked struct {
		rosterNode
		score uint64
	}
	var all []ranked
	for _, n := range *r.live.Load() {
		all = append(all, ranked{n, xxhash.Sum64String("proxy of " + peer + "\x00" + n.name)})
	}

	if len(all) < minShared {
		return nil
	}

	slices.SortStableFunc(all, func(a, b ranked) int { return cmp.Compare(b.score, a.score) })
	var proxies []kvstore.Proxy
	for _, n := range all[:min(len(all), kvstore.MaxProxies)] {
		proxies = append(proxies, kvstore.Proxy{Node: n.name, Address: n.proxy.String(), Self: n.name == r.self.Node})
	}
	return proxies
}

// Small reports whether the cluster has too few agents to share watches.
func (r *Roster) Small() bool { return r.Nodes() < minShared }
