package vacate

import (
	"context"
	"sync/atomic"
	"time"

	"causeway/internal/problem"
	"causeway/internal/wait"
)

const (
	// entriesTimeout is how long AwaitEntries waits, and entriesPoll how often it checks.
	entriesTimeout = 30 * time.Second
	entriesPoll    = 10 * time.Millisecond
	// entriesReported is how long the wait may take before status reports it.
	entriesReported = 5 * time.Second
)

// AwaitEntries must precede the first targets from EndpointSlices. Without the address
// entries a stale backend would count, and take the identity of the next pod at its IP from
// the previous agent's map. It waits until loaded reports true for the entries of the
// cluster's other nodes, and until afterOwn calls back for this node's.
func AwaitEntries(ctx context.Context, loaded func() bool, afterOwn func(context.Context, func())) {
	ctx, cancel := context.WithTimeout(ctx, entriesTimeout)
	defer cancel()
	for !loaded() {
		if !wait.Sleep(ctx, entriesPoll) {
			return
		}
	}

	afterOwn(ctx, cancel)
	<-ctx.Done()
}

// EntriesWait reports a long AwaitEntries, as after a loss of etcd. The node keeps the
// previous agent's Services meanwhile, which may lack an access control.
type EntriesWait struct{ since atomic.Pointer[time.Time] }

func (w *EntriesWait) Begin() { w.since.Store(new(time.Now())) }

func (w *EntriesWait) End() { w.since.Store(nil) }

func (w *EntriesWait) Problems() problem.List {
	since := w.since.Load()
	if since == nil || time.Since(*since) < entriesReported {
		return nil
	}
	return problem.List{problem.New(problem.Gateway, "this node applies no changes to Services or their access controls "+
		"until etcd has the other nodes' pods, or for %v", entriesTimeout).Began(*since)}
}
