package objects

import (
	"context"
	"sync"

	"causeway/kvstore"
	"causeway/lb/gateway"
	"causeway/lb/routing"
)

// guardReports passes the nodes' reports on pod guards from etcd to the leader's loop.
type guardReports struct {
	mu      sync.Mutex
	pending map[string]*routing.GuardReport
}

// watch returns once etcd has been listed, so that the first statuses are right. It calls wake
// after each later change, until ctx is done.
func (g *guardReports) watch(ctx context.Context, store kvstore.Store, wake func()) {
	batches := store.Watch(ctx, routing.ReportsPrefix)
	for batch := range batches {
		g.add(batch)
		if batch.Listed {
			break
		}
	}

	go func() {
		for batch := range batches {
			g.add(batch)
			wake()
		}
	}()
}

func (g *guardReports) add(batch kvstore.Batch) {
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.pending == nil {
		g.pending = map[string]*routing.GuardReport{}
	}
	for _, e := range batch.Events {
		node, report := routing.DecodeGuardReport(e.Key, e.Value, e.Kind == kvstore.EventDelete)
		g.pending[node] = report
	}
}

func (g *guardReports) moveTo(t *gateway.Translator) {
	g.mu.Lock()
	defer g.mu.Unlock()

	for node, report := range g.pending {
		t.SetGuardReport(node, report)
	}
	clear(g.pending)
}
