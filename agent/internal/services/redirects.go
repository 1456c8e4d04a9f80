package services

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/lb"
)

// localRedirects holds the node's CiliumLocalRedirectPolicies. A node has few, so
// they are derived again after any change that may affect one.
type localRedirects struct {
	tables    *table.Tables
	node      *identity.Node
	guard     lb.Guard
	views     *viewer
	frontends *frontendWriter
	targets   *targetWriter

	wanted  atomic.Pointer[[]lb.LocalRedirect]
	changed chan struct{}
	dirty   bool
	// derived holds the row names of the last derivation.
	derived map[lb.Name]struct{}
}

// SetLocalRedirects replaces the local redirects. It never blocks.
func (b *Deriver) SetLocalRedirects(all []lb.LocalRedirect) {
	b.redirects.wanted.Store(&all)
	wait.Notify(b.redirects.changed)
}

// syncRedirects updates the frontends and targets of all local redirects.
func (l *localRedirects) syncRedirects(txn statedb.WriteTxn) error {
	wanted := l.wanted.Load()
	l.dirty = false
	if wanted == nil {
		return nil
	}

	gone := l.derived
	l.derived = map[lb.Name]struct{}{}
	for i := range *wanted {
		r := &(*wanted)[i]
		delete(gone, r.RowName())
		l.derived[r.RowName()] = struct{}{}
		frontends, targets, invalid := l.resolveRedirect(txn, r)
		if n := len(frontends); n > 0 {
			frontends = slices.DeleteFunc(frontends, l.frontends.bypassesRestriction)
			if len(frontends) < n {
				invalid = errors.New("it does not apply to the Service's ports that have an access control")
			}
		}
		if err := l.putRedirect(txn, r.RowName(), frontends, targets); err != nil {
			return err
		}
		if invalid != nil {
			l.frontends.recordRejection(r.RowName(), l.node.Cluster, "CiliumLocalRedirectPolicy "+r.Policy.String(),
				invalid.Error())
		}
	}

	for name := range gone {
		if err := l.putRedirect(txn, name, nil, nil); err != nil {
			return err
		}
	}
	return nil
}

// resolveRedirect keeps an addressMatcher away from the mesh's own addresses, where
// one namespace could take another's traffic.
func (l *localRedirects) resolveRedirect(
	txn statedb.ReadTxn, r *lb.LocalRedirect,
) ([]lb.Frontend, []lb.Target, error) {
	if !r.Address.IsValid() {
		name := lb.Name{Namespace: r.Policy.Namespace, Name: r.Service}
		return r.Resolve(l.views.sharedView(txn, name).Of(l.node.Cluster))
	}

	for service := range l.tables.ServicesAt(txn, r.Address) {
		return nil, nil, fmt.Errorf("address %s belongs to Service %s: use a serviceMatcher in its namespace",
			r.Address, service.Name)
	}

	if l.guard != nil {
		if reason := l.guard(l.node.Cluster, r.Address); reason != "" {
			return nil, nil, fmt.Errorf("address %s cannot be redirected: %s", r.Address, reason)
		}
	}
	return r.Resolve(nil)
}

func (l *localRedirects) putRedirect(
	txn statedb.WriteTxn, name lb.Name, frontends []lb.Frontend, targets []lb.Target,
) error {
	for i := range frontends {
		frontends[i].Cluster = l.node.Cluster
		frontends[i].ClusterID = uint8(l.node.ClusterID)
	}
	if err := l.frontends.syncFrontends(txn, name, lb.Resolution{Frontends: frontends}); err != nil {
		return err
	}
	return l.targets.replaceTargets(txn, name, targets)
}

// isDerived reports whether a name's targets come from no Service's backends, and
// so are not counted in tiers.
func isDerived(name lb.Name) bool {
	_, redirect := lb.RedirectPolicy(name)
	return redirect || isUDPGateway(name)
}
