package tunnels

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
)

// A node with encryption off runs WireGuard while another node requires it, and
// for a grace period afterwards.
func TestWireGuardForOthers(t *testing.T) {
	tables := tabletest.New(t)
	bubble.Test(t, func(t *testing.T) {
		published := 0
		removed := 0
		e := NewEncryption(Config{
			Tables: tables, Node: tunnelNode("east", 1), Mode: identity.EncryptOff, MTU: testMTUs,
			Log:       slog.New(slog.DiscardHandler),
			Open:      func(context.Context) (WireGuard, error) { return newFakeWireGuard(0), nil },
			Publish:   func(_ context.Context, keys []identity.TunnelKey) { published = len(keys) },
			Published: func() bool { return true }, Opened: func() {},
			Remove: func(context.Context) error { removed++; return nil },
		})
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- e.Run(ctx) }()
		defer func() { stop(); <-done }()
		want := func(what string, keys, gone int) {
			t.Helper()
			synctest.Wait()
			if published != keys || len(e.Keys()) != keys || removed != gone {
				t.Errorf("%s: %d keys are published, there are %d, and it was removed %d times",
					what, published, len(e.Keys()), removed)
			}
		}
		want("nobody asks", 0, 0)
		e.setNeeded(true)
		want("somebody does", 1, 0)
		e.setNeeded(false)
		time.Sleep(idleTimeout / 2)
		e.setNeeded(true)
		time.Sleep(2 * idleTimeout)
		want("again, in time", 1, 0)
		e.setNeeded(false)
		time.Sleep(idleTimeout + time.Second)
		want("nobody for a while", 0, 1)
		e.setNeeded(true)
		want("and somebody once more", 1, 1)
	})
}
