package proxy

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	gatewayrows "causeway/agent/internal/gateway/rows"
	"causeway/clustermesh/table/tabletest"
	"causeway/internal/dev/testenv/bubble"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

// Synced would make the gateway proxy drop the certificates that the agent lacks.
func TestAPartialFeedUpdatesAProxyWithoutReplacingItsState(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := tabletest.New(t)
		tabletest.Put(t, tables, tables.Gateways, &routing.Gateway{ID: routing.ID{Namespace: "default", Name: "web"}})
		var ready atomic.Bool
		f := &Feed{
			Tables: tables, Gateway: true, Certificates: new(gatewayrows.Certificates),
			Ready: func(bool) bool { return ready.Load() }, Partial: func() bool { return true },
			RTTs: func() map[string]time.Duration { return nil },
		}
		type received struct{ row, synced atomic.Bool }
		connect := func(hasState bool) *received {
			r := new(received)
			tabletest.Run(t, func(ctx context.Context) error {
				return f.run(ctx, hasState, func(updates []state.Update) error {
					for _, u := range updates {
						r.row.CompareAndSwap(false, u.Routing != nil)
						r.synced.CompareAndSwap(false, u.Synced)
					}
					return nil
				})
			})
			return r
		}
		running := connect(true)
		started := connect(false)
		time.Sleep(time.Minute)
		if !running.row.Load() || running.synced.Load() || started.row.Load() || started.synced.Load() {
			t.Errorf("without etcd, a running proxy got %v, and a new one %v", running, started)
		}
		ready.Store(true)
		time.Sleep(time.Minute)
		if !running.synced.Load() || !started.synced.Load() {
			t.Errorf("with etcd, a running proxy got %v, and a new one %v", running, started)
		}
	})
}
