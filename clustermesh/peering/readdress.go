package peering

import (
	"context"
	"time"
)

// Peers follow each other's addresses as long as one old address still works. When all
// change at once, as after a restart of kind's nodes, a connect supplies the new ones.
//
// Only the token's addresses are used. The pinned CA and the existing certificates
// authenticate both clusters, so the connection keeps its scope and aliases.

// healthyTimeout limits the check of whether an existing connection needs a repair.
const healthyTimeout = 5 * time.Second

// readdresser is the first stage of a connect that an administrator has asked for.
type readdresser struct{ attempt *connect }

// run repairs a broken connection with the token's cluster. It reports false if there
// is none, or if new addresses are no help. The connect must then run as usual.
func (r readdresser) run(ctx context.Context) (handled bool, err error) {
	c := r.attempt
	stored, found, err := c.connector.records.get(ctx, c.token.Cluster)
	if err != nil || !found || !r.mayReaddress(stored.Peer) || r.isHealthy(ctx, stored.Peer) {
		return false, nil
	}
	if !r.learnAddresses(ctx, stored.Peer) {
		return false, nil
	}

	stored, found, err = c.connector.records.get(ctx, c.token.Cluster)
	if err != nil || !found {
		return false, nil
	}
	c.peer = stored.Peer
	c.notice(StagePreflight, "%s is already a peer, but the connection is down: updating its addresses; "+
		"the path and both clusters' scopes stay as they are, and the token stays unused", c.peer.Name())

	if err := c.verify(ctx); err != nil {
		return true, err
	}
	c.done(c.peer, describePath(ctx, c.connector.node, c.peer))
	return true, nil
}

// mayReaddress reports whether the connect asks for the very connection that a record has.
func (r readdresser) mayReaddress(p Peer) bool {
	c := r.attempt
	if p.State != Connected || p.Change != nil || replaceable(p, c.local.Now()) || p.pinnedCA() != c.token.Authority {
		return false
	}

	sameScope := !c.scope.Limited() || c.scope == p.Scope
	samePath := c.choice == "" || c.choice == ChooseAuto || c.choice == p.Choice()
	sameIsolation := !c.isolated || p.Isolated
	return sameScope && samePath && sameIsolation && !c.declared && !c.widen && c.via == "" && p.Hub() == ""
}

// isHealthy reports whether both clusters' checks pass at the first attempt.
func (r readdresser) isHealthy(ctx context.Context, p Peer) bool {
	c := r.attempt
	ctx, cancel := c.withTimeout(ctx, healthyTimeout, verifyTrips)
	defer cancel()

	if c.local.Verify(ctx, p, false, discardCheck) != nil {
		return false
	}
	client := c.connector.client
	return client.call(ctx, p, func(l *link) error { return client.remoteVerify(ctx, l, false, discardCheck) }) == nil
}

// learnAddresses updates both clusters' records, and reports whether it could.
func (r readdresser) learnAddresses(ctx context.Context, p Peer) bool {
	c := r.attempt
	ctx, cancel := c.withTimeout(ctx, 2*joinTimeout, maintenanceTrips)
	defer cancel()

	// The peer learns this cluster's transit addresses once the link is up.
	if p.Transit != nil {
		fresh := except(c.token.Transit, p.Transit.Addresses)
		return len(fresh) > 0 && c.connector.locator.addTransit(ctx, p, fresh, true) == nil
	}

	own := &LocateRequest{Endpoints: c.local.ownEndpoints()}
	return c.connector.locator.relocate(ctx, p.Name(), own, c.token.Endpoints) == nil
}

// followSpec looks for an unreachable direct peer at the endpoints in its Peering that its
// record lacks. The next check shows whether that has helped.
func (r *Reconciler) followSpec(ctx context.Context, d Declaration, p Peer) {
	fresh := except(d.endpoints(), p.Endpoints)
	if p.Transit != nil || p.Change != nil || checkEndpoints(fresh) != nil {
		return
	}

	ctx, cancel := r.h.network.withTimeout(ctx, p.Name(), joinTimeout, maintenanceTrips)
	defer cancel()
	own := &LocateRequest{}
	if local, err := r.h.role.describe(ctx); err == nil {
		own.Endpoints = local.ownEndpoints()
	}

	if err := r.h.locator.relocate(ctx, p.Name(), own, fresh); err != nil {
		r.h.Log.Debug("a peer does not respond at its declared endpoints", "peer", p.Name(), "error", err)
	}
}
