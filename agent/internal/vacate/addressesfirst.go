package vacate

import (
	"context"
	"fmt"
	"iter"
	"net/netip"
	"time"

	"causeway/clustermesh/reconcile"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/lb"
)

const (
	// entriesTimeout is how long AwaitEntries waits, and entriesPoll how often it checks.
	entriesTimeout = 30 * time.Second
	entriesPoll    = 10 * time.Millisecond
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

// AddressesFirst delays programming a target until its address entry, if it has one, is
// programmed. If the agent died in between, no receiver could check the target's pod.
type AddressesFirst struct {
	Guard *Guard
	// Programmed reports whether the kernel has a target already.
	Programmed func(lb.Target) bool
}

var errEntryWaits = fmt.Errorf("%w: its IP's address entry waits for an earlier pod's backends to be removed",
	reconcile.ErrNotYet)

var errBackendLeft = fmt.Errorf("%w: its backend has just been removed", reconcile.ErrNotYet)

func (w AddressesFirst) Update(ctx context.Context, target lb.Target) error {
	prefix := netip.PrefixFrom(target.Address, target.Address.BitLen())
	if err := w.awaitRow(ctx, identity.Address{Cluster: target.Cluster, Prefix: prefix}); err != nil {
		return err
	}

	// A connection would name the earlier pod's identity, and such a pod may have the IP again.
	// The guard needs this reconciler to go on, so the target is left to a retry.
	if w.Guard.withholds(prefix) && !w.Programmed(target) {
		return errEntryWaits
	}

	// The entry of a pod that is gone already may never be programmed.
	if w.Guard.mayBeObsolete(target) && !w.Programmed(target) {
		w.Guard.requestFlush()
		return errBackendLeft
	}
	return nil
}

// mayBeObsolete reports whether a target's backend has left the tables since the last flush,
// which would have removed the target too.
func (g *Guard) mayBeObsolete(target lb.Target) bool {
	// A weighted share and a local redirect have no backends under their port's name.
	if target.Copies > 0 || target.Cluster == "" || g.isFlushed() {
		return false
	}

	t := g.cfg.Tables
	backend := lb.Backend{Service: target.Port.Service, Cluster: target.Cluster, Address: target.Address}
	return len(t.BackendsAt(t.DB.ReadTxn(), backend)) == 0
}

// awaitRow returns once the reconciler of addresses has passed a row to the guard.
func (w AddressesFirst) awaitRow(ctx context.Context, a identity.Address) error {
	t := w.Guard.cfg.Tables
	key := t.Addresses.ByKey(t.Addresses.Key(a))
	for {
		answers := t.Addresses.Answers()
		row, _, changed, ok := t.Addresses.GetWatch(t.DB.ReadTxn(), key)
		if !ok || row.Status().Kind != table.Pending {
			return nil
		}

		select {
		case <-answers:
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (AddressesFirst) Delete(context.Context, lb.Target) error { return nil }

func (AddressesFirst) Prune(context.Context, iter.Seq[lb.Target], func(identity.ClusterID) bool) error {
	return nil
}
