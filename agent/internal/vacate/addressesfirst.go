package vacate

import (
	"context"
	"fmt"
	"iter"
	"net/netip"

	"causeway/clustermesh/reconcile"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
)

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

var errNoEntry = fmt.Errorf("%w: its node has not published a pod at this IP", reconcile.ErrNotYet)

func (w AddressesFirst) Update(ctx context.Context, target lb.Target) error {
	prefix := netip.PrefixFrom(target.Address, target.Address.BitLen())
	hasEntry, err := w.awaitRow(ctx, identity.Address{Cluster: target.Cluster, Prefix: prefix})
	if err != nil {
		return err
	}

	// A connection could be accepted by another pod that has the IP, now or later.
	if !hasEntry && w.Guard.matchesOtherPods(target) && !w.Programmed(target) {
		return errNoEntry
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
	// A local redirect has no backends under its name, and the share that is rejected has none at all.
	_, redirect := lb.RedirectPolicy(target.Port.Service)
	if redirect || target.Address.IsUnspecified() || g.isFlushed() {
		return false
	}
	return len(g.backendsOf(g.cfg.Tables.DB.ReadTxn(), target)) == 0
}

// matchesOtherPods reports whether the kernel has an entry for a target that may not be its pod's:
// that of its node's CIDR, or one from the previous agent. The tables must have no entry for it.
func (g *Guard) matchesOtherPods(target lb.Target) bool {
	read := g.cfg.Tables.DB.ReadTxn()
	addresses := g.cfg.Addresses
	if addresses.HasOnlyCIDR(target.Address) {
		return g.needsEntry(read, target)
	}

	prefix := netip.PrefixFrom(target.Address, target.Address.BitLen())
	return addresses.Inherits(prefix) && addresses.Displaces(prefix, identity.Unknown) && g.isPod(read, target)
}

// awaitRow returns once the reconciler of addresses has passed a row to the guard. It reports
// whether there is such a row, and the guard has accepted it.
func (w AddressesFirst) awaitRow(ctx context.Context, a identity.Address) (accepted bool, _ error) {
	t := w.Guard.cfg.Tables
	key := t.Addresses.ByKey(t.Addresses.Key(a))
	for {
		answers := t.Addresses.Answers()
		row, _, changed, ok := t.Addresses.GetWatch(t.DB.ReadTxn(), key)
		if !ok {
			return false, nil
		}
		if kind := row.Status().Kind; kind != table.Pending {
			return kind == table.Done, nil
		}

		select {
		case <-answers:
		case <-changed:
		case <-ctx.Done():
			return false, ctx.Err()
		}
	}
}

func (AddressesFirst) Delete(context.Context, lb.Target) error { return nil }

func (AddressesFirst) Prune(context.Context, iter.Seq[lb.Target], func(identity.ClusterID) bool) error {
	return nil
}
