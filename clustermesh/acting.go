package clustermesh

import (
	"context"
	"sync"
	"time"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/kvstore"
)

// No exporter can be elected without etcd. If the elected one is gone too, the
// first live node by name acts for it, by gossip alone and in a later term. Nothing
// fences it, so it never writes to etcd. Instead, an agent that has seen a term
// later than the leader's holds a new election, which supersedes both.

const (
	// actingDelay lets a starting agent reach etcd, and learn which nodes are alive.
	actingDelay = 5 * time.Second
	// actingInterval is how often agents check who should act.
	actingInterval = time.Second
)

// storeIsDown is false for a node that etcd rejects, since others can still use it.
func storeIsDown(store kvstore.Store) bool {
	s := store.Status()
	return !s.Connected && !s.Denied
}

// shouldAct reports whether this agent should publish in the leader's place.
func (e *Exporter) shouldAct() bool {
	if e.Incarnation == nil || !storeIsDown(e.Store) {
		return false
	}
	if !wait.IsClosed(e.Synced) && (e.KnowsBackends == nil || !e.KnowsBackends()) {
		return false
	}
	leader := e.election.leader
	vacant, _ := e.mayCampaign()
	gone := vacant || !e.election.known || e.Incarnation(leader.Node) > uint64(leader.Since.UnixNano())
	return gone && isFirstLiveNode(e.Tables, e.Cluster.Name, e.Node)
}

func isFirstLiveNode(t *table.Tables, cluster, node string) bool {
	txn := t.DB.ReadTxn()
	for row := range t.Nodes.Prefix(txn, t.Nodes.ByKey(cluster+"/")) {
		if row.Object.Name == node {
			return true
		}
		l, _, ok := t.Liveness.Get(txn, t.Liveness.ByKey(row.Object.NodeName().String()))
		if !ok || l.Object.State == identity.NodeAlive {
			return false
		}
	}
	return false
}

// latestGossipTerm returns the highest term of an acting or cut-off exporter.
func (e *Exporter) latestGossipTerm() uint64 {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.gossipTerm
}

// act publishes by gossip until etcd is back or another agent takes over.
func (e *Exporter) act(ctx context.Context) error {
	now := time.Now()
	term := max(uint64(now.UnixNano()), e.election.term+1, e.latestGossipTerm()+1)
	x, err := newExport(e, 0, term)
	if err != nil {
		return err
	}
	defer x.close()
	x.acting = true

	e.mu.Lock()
	e.gossipTerm = term
	// Peers may lack any change since the leader's end, so all slices are sent.
	for it := range e.storedSlices {
		x.stored[it] = hashUnknown
		x.dirty[it] = struct{}{}
	}
	e.mu.Unlock()

	e.setState(ExporterState{Leader: e.Node, Self: true, Since: now.UTC()})
	defer e.setState(ExporterState{})
	e.Log.Info("this agent is the service exporter until etcd is back", "term", term)
	var leaderWork sync.WaitGroup
	defer leaderWork.Wait()
	ctx, end := context.WithCancel(ctx)
	defer end()
	if e.WhileLeading != nil {
		leaderWork.Go(func() { e.WhileLeading(ctx) })
	}

	tick := time.NewTicker(actingInterval)
	defer tick.Stop()
	for ctx.Err() == nil && e.shouldAct() && e.latestGossipTerm() == term {
		// An earlier exporter's gossip loses to this term, unless it has a new slice.
		seen, _ := e.takeObservations()
		for _, s := range seen {
			x.observe(s)
		}
		more := x.collectChanges()
		if err := x.gossipSlices(ctx); err != nil {
			return err
		}
		e.report(x, available(e.Store))
		select {
		case <-more.services:
		case <-more.backends:
		case <-tick.C:
		case <-ctx.Done():
		}
	}
	return nil
}
