package nodeapi

import (
	"context"
	"log/slog"
	"net/netip"
	"sync/atomic"
	"time"

	"causeway/internal/wait"
)

const (
	listTimeout = 30 * time.Second
	// Strangers can cause a list, so the next one waits for listPause, plus
	// listRest times as long as this one took.
	listPause = 5 * time.Second
	listRest  = 20
)

// nodeAddresses knows the IPs of the cluster's nodes, which have room that nobody
// else can use up. That matters only while a shared limit is reached, so they are
// listed only then. An agent that is rejected before the list arrives tries again.
type nodeAddresses struct {
	known  atomic.Pointer[map[netip.Addr]bool]
	missed chan struct{}
}

func newNodeAddresses() *nodeAddresses {
	n := &nodeAddresses{missed: make(chan struct{}, 1)}
	n.known.Store(new(map[netip.Addr]bool))
	return n
}

// has reports whether the last list has an IP, and asks for a new list otherwise.
// It never blocks.
func (n *nodeAddresses) has(ip netip.Addr) bool {
	if (*n.known.Load())[ip] {
		return true
	}

	wait.Notify(n.missed)
	return false
}

// follow lists the addresses when they are asked for, until ctx ends.
func (n *nodeAddresses) follow(ctx context.Context, list func(context.Context) ([]netip.Addr, error), log *slog.Logger) {
	for {
		select {
		case <-n.missed:
		case <-ctx.Done():
			return
		}

		began := time.Now()
		if err := n.load(ctx, list); err != nil && ctx.Err() == nil {
			log.Warn("the node API is at its limit and cannot list the nodes, so new ones may not get through", "error", err)
		}
		wait.Sleep(ctx, listPause+listRest*min(time.Since(began), listPause))
	}
}

// load keeps the last list if it fails.
func (n *nodeAddresses) load(ctx context.Context, list func(context.Context) ([]netip.Addr, error)) error {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()

	all, err := list(ctx)
	if err != nil {
		return err
	}

	known := make(map[netip.Addr]bool, len(all))
	for _, ip := range all {
		known[ip.Unmap()] = true
	}
	n.known.Store(&known)
	return nil
}
