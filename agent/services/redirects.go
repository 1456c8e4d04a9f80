package services

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/cilium/statedb"

	"causeway/lb"
)

// localRedirects holds the node's CiliumLocalRedirectPolicies. A node has few, so
// they are derived again after any change that may affect one.
type localRedirects struct {
	wanted  atomic.Pointer[[]lb.LocalRedirect]
	changed chan struct{}
	dirty   bool
	// derived holds the row names of the last derivation.
	derived map[lb.Name]struct{}
}

// SetLocalRedirects replaces the local redirects. It never blocks.
func (b *Deriver) SetLocalRedirects(all []lb.LocalRedirect) {
	b.redirects.wanted.Store(&all)
	signal(b.redirects.changed)
}

// syncRedirects updates the frontends and targets of all local redirects.
func (b *Deriver) syncRedirects(txn statedb.WriteTxn) error {
	wanted := b.redirects.wanted.Load()
	if b.redirects.dirty = false; wanted == nil {
		return nil
	}
	gone := b.redirects.derived
	b.redirects.derived = map[lb.Name]struct{}{}
	for i := range *wanted {
		r := &(*wanted)[i]
		delete(gone, r.RowName())
		b.redirects.derived[r.RowName()] = struct{}{}
		frontends, targets, invalid := b.resolveRedirect(txn, r)
		if n := len(frontends); n > 0 {
			if frontends = slices.DeleteFunc(frontends, b.bypassesRestriction); len(frontends) < n {
				invalid = errors.New("it does not apply to the Service's ports that have an access control")
			}
		}
		if err := b.putRedirect(txn, r.RowName(), frontends, targets); err != nil {
			return err
		}
		if invalid != nil {
			b.recordRejection(r.RowName(), b.node.Cluster, "CiliumLocalRedirectPolicy "+r.Policy.String(),
				invalid.Error())
		}
	}
	for name := range gone {
		if err := b.putRedirect(txn, name, nil, nil); err != nil {
			return err
		}
	}
	return nil
}

// bypassesRestriction reports whether a local redirect would take the connections
// of a restricted frontend.
func (b *Deriver) bypassesRestriction(redirect lb.Frontend) bool {
	key := redirect.FrontendKey
	key.Redirect = false
	return slices.ContainsFunc(b.claims[key], func(f lb.Frontend) bool { return f.Restricted })
}

// resolveRedirect keeps an addressMatcher away from the mesh's own addresses, where
// one namespace could take another's traffic.
func (b *Deriver) resolveRedirect(txn statedb.ReadTxn, r *lb.LocalRedirect) ([]lb.Frontend, []lb.Target, error) {
	if !r.Address.IsValid() {
		name := lb.Name{Namespace: r.Policy.Namespace, Name: r.Service}
		return r.Resolve(b.View(txn, name).Of(b.node.Cluster))
	}
	for service := range b.tables.ServicesAt(txn, r.Address) {
		return nil, nil, fmt.Errorf("address %s belongs to Service %s: use a serviceMatcher in its namespace",
			r.Address, service.Name)
	}
	if b.guard != nil {
		if reason := b.guard(b.node.Cluster, r.Address); reason != "" {
			return nil, nil, fmt.Errorf("address %s cannot be redirected: %s", r.Address, reason)
		}
	}
	return r.Resolve(nil)
}

func (b *Deriver) putRedirect(txn statedb.WriteTxn, name lb.Name, frontends []lb.Frontend, targets []lb.Target) error {
	for i := range frontends {
		frontends[i].Cluster, frontends[i].ClusterID = b.node.Cluster, uint8(b.node.ClusterID)
	}
	if err := b.syncFrontends(txn, name, lb.Resolution{Frontends: frontends}); err != nil {
		return err
	}
	return b.replaceTargets(txn, name, targets)
}

// isDerived reports whether a name's targets come from no Service's backends, and
// so are not counted in tiers.
func isDerived(name lb.Name) bool {
	_, redirect := lb.RedirectPolicy(name)
	return redirect || isUDPGateway(name)
}
