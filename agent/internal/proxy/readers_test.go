package proxy

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
	"causeway/lb/l7/state"
)

func TestAFlushWaitsForTheFeed(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := tabletest.New(t)
		proxies := new(Proxies)
		var ready, flushed atomic.Bool
		feed := &Feed{
			Tables: tables, Readers: &proxies.Readers, Ready: func(bool) bool { return ready.Load() },
			RTTs: func() map[string]time.Duration { return nil },
		}
		read := make(chan struct{})
		ctx, disconnect := context.WithCancel(t.Context())
		defer disconnect()
		go func() {
			_ = feed.run(ctx, true, func(updates []state.Update) error {
				if slices.ContainsFunc(updates, func(u state.Update) bool { return u.Route != nil }) {
					<-read
				}
				return nil
			})
		}()

		time.Sleep(time.Second)
		if !proxies.Behind() {
			t.Error("a proxy that has its old state is not behind")
		}
		ready.Store(true)
		time.Sleep(time.Second)
		if proxies.Behind() {
			t.Error("a synced proxy is behind")
		}

		tabletest.Put(t, tables, tables.Routes, lb.Route{})
		go func() { flushed.Store(proxies.Readers.Flush(ctx) == nil) }()
		synctest.Wait()
		early := flushed.Load()
		close(read)
		synctest.Wait()
		if early || !flushed.Load() {
			t.Errorf("flushed before the proxy read the change: %t, and after: %t", early, flushed.Load())
		}

		disconnect()
		synctest.Wait()
		if !proxies.Behind() {
			t.Error("a disconnected proxy is not behind")
		}
	})
}
