// Package silence finds the backends, nodes and clusters that have stopped answering
// packets, about ten times sooner than the failure detector, and tells the balancer.
//
// It works in two stages:
//
//  1. A connection is overdue if the data or SYN that it has sent is not acknowledged
//     in time (conn.go). A slow application or a full receive window is no such case.
//  2. That may still be one lost packet, a delayed ACK or a stall of this process. So an
//     inquiry sends SYNs, which a kernel answers at once (inquiry.go, probe.go). They
//     go along the same path, and along other paths to its node and its cluster
//     (witness.go). Each of those places is silent if nothing comes back from it.
//
// The inquiry is repeated until the place answers or the failure detector takes over.
// It never touches a request that has been sent.
package silence

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"causeway/internal/wait"
	"causeway/lb/l7/internal/balance"
)

const (
	// tickInterval is the resolution of all waits.
	tickInterval = 10 * time.Millisecond
	// idleTicks without work put the watch to sleep. Waking it costs a request more than
	// these ticks cost the proxy.
	idleTicks = 50
)

// Watch watches a proxy's connections to backends. A nil Watch does nothing.
type Watch struct {
	table *balance.Table
	open  Opener
	log   *slog.Logger
	// start is the origin of all times in this package, and ticked the time of the last tick.
	start  time.Time
	ticked atomic.Int64
	wake   chan struct{}

	mu       sync.Mutex
	added    []*Conn
	asleep   bool
	clusters map[string]*cluster

	// Owned by Run.
	waiting   []*Conn
	probes    []probe
	inquiries map[balance.Place]*inquiry
	changed   bool // a verdict has changed during this tick
}

// New returns a watch that reports to a table, once it runs.
func New(table *balance.Table, open Opener, log *slog.Logger) *Watch {
	return &Watch{
		table: table, open: open, log: log, start: time.Now(), wake: make(chan struct{}, 1),
		clusters: map[string]*cluster{}, inquiries: map[balance.Place]*inquiry{},
	}
}

// now is never 0.
func (w *Watch) now() time.Duration { return time.Since(w.start) + 1 }

// Run watches until ctx ends.
func (w *Watch) Run(ctx context.Context) {
	defer w.closeProbes()
	ticker := time.NewTicker(tickInterval)
	defer ticker.Stop()

	idle := 0
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.wake:
			ticker.Reset(tickInterval)
		case <-ticker.C:
		}

		idle++
		if w.tick(w.now()) {
			idle = 0
		}
		if idle >= idleTicks && w.fallAsleep() {
			ticker.Stop()
		}
	}
}

// tick reports whether there was any work. It reads the sockets later than now, so however
// long this process was stalled, it sees each answer that had arrived by then.
func (w *Watch) tick(now time.Duration) (busy bool) {
	w.ticked.Store(int64(now))
	w.mu.Lock()
	w.waiting = append(w.waiting, w.added...)
	clear(w.added)
	w.added = w.added[:0]
	w.mu.Unlock()
	busy = len(w.waiting)+len(w.probes)+len(w.inquiries) > 0

	w.readProbes(now)
	w.checkConns(now)
	w.advanceInquiries(now)
	if w.changed {
		w.changed = false
		w.publish()
	}

	// A dial that began just before a verdict may reach the list only in a later tick.
	w.cancelDials()
	return busy
}

func (w *Watch) fallAsleep() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.asleep = len(w.added) == 0
	return w.asleep
}

// add hands a connection to the next tick.
func (w *Watch) add(c *Conn) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.added = append(w.added, c)
	if w.asleep {
		w.asleep = false
		wait.Notify(w.wake)
	}
}
