package peering

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/internal/wait/rtt"
)

// Peers follow each other's addresses as long as one old address still works. When all
// change at once, as after a restart of kind's nodes, a connect supplies the new ones.
//
// Only the token's addresses are used. The pinned CA and the existing certificates
// authenticate both clusters, so the connection keeps its scope, aliases and introductions.
// A connect whose token asks for another scope therefore fails.

// healthyTimeout limits the check of whether an existing connection needs a repair.
const healthyTimeout = 5 * time.Second

// readdresser is the first stage of a connect that an administrator has asked for.
type readdresser struct{ attempt *connect }

// run repairs a broken connection with the token's cluster. It reports false if there
// is none, or if new addresses are no help. The connect must then run as usual.
func (r readdresser) run(ctx context.Context) (handled bool, err error) {
	c := r.attempt
	stored, found, err := c.connector.records.Get(ctx, c.token.Cluster)
	if err != nil || !found || !r.mayReaddress(stored.Peer) || r.isHealthy(ctx, stored.Peer) {
		return false, nil
	}

	c.peer, err = r.learnAddresses(ctx, stored.Peer)
	if err != nil {
		c.rollBack(ctx, err)
		c.peer = records.Peer{}
		c.undo = nil
		return false, nil
	}
	c.notice(StagePreflight, "%s is already a peer, but the connection is down: updating its addresses; "+
		"the path and both clusters' scopes stay as they are, and token %s stays unused", c.peer.Name(), c.token.ID)
	r.noteIntroductions()

	if err := c.verify(ctx); err != nil {
		c.rollBack(ctx, err)
		return true, err
	}

	// The token does not show its limits, so this needs the repaired connection.
	if err := r.checkTokenLimits(ctx); err != nil {
		return true, fmt.Errorf("the connection with %s works again, but %w", c.peer.Name(), err)
	}

	done := doneEvent(c.peer, describePath(ctx, c.connector.node, c.peer), c.began)
	done.Repaired = true
	c.report(done)
	return true, nil
}

// noteIntroductions says if the connection has another setting than the command.
func (r readdresser) noteIntroductions() {
	c := r.attempt
	if c.consents == c.peer.Introduces() {
		return
	}

	setting := "stays isolated"
	if c.peer.Introduces() {
		setting = "keeps introducing both clusters' peers"
	}
	c.notice(StagePreflight, "the connection %s: to change that, disconnect and connect again", setting)
}

// unmetLimits returns a conflict if a token asks for other limits than the issuer has for
// a joiner that is connected already. It names no namespace.
func unmetLimits(t presentedToken, joiner, issuer preflight.Side) []string {
	record := t.terms.Earlier.Record
	known, connected := joiner.Peer(issuer.Info.Name)
	if record == nil || !connected || known.Replaceable || known.Authority != issuer.Authority {
		return nil
	}

	if t.terms.Scope != t.terms.Earlier.Scope() {
		return []string{fmt.Sprintf(tokenCannotChange+"the scope of an existing connection: "+
			"run clustermesh peers set-scope %s in %s", joiner.Info.Name, issuer.Info.Name)}
	}
	return nil
}

// checkTokenLimits asks the issuer whether the connection has the limits of the token.
func (r readdresser) checkTokenLimits(ctx context.Context) error {
	c := r.attempt
	ctx, cancel := c.withTimeout(ctx, joinTimeout, rtt.Request)
	defer cancel()

	own, err := c.local.side(ctx)
	if err != nil {
		return fmt.Errorf("the token's scope could not be checked: %w", err)
	}
	var resp *rpc.LookResponse
	err = c.callPeer(ctx, func(l *rpc.Link) (err error) {
		resp, err = l.Look(ctx, &rpc.LookRequest{Token: c.credential(), Joiner: own.Message()})
		return err
	})
	if err != nil {
		return fmt.Errorf("the token's scope could not be checked: %w", err)
	}

	for _, conflict := range resp.GetConflicts() {
		if strings.HasPrefix(conflict, tokenCannotChange) {
			return errors.New(nodelink.Sanitize(conflict))
		}
	}

	// An issuer of an unsupported version does not report these conflicts.
	_, err = c.readIssuer(resp)
	return err
}

// mayReaddress reports whether the connect asks for the very connection that a record has.
func (r readdresser) mayReaddress(p records.Peer) bool {
	c := r.attempt
	if p.State != records.Connected || p.Change != nil ||
		records.Replaceable(p, c.local.Now()) || p.PinnedCA() != c.token.Authority {
		return false
	}

	sameScope := !c.scope.Limited() || c.scope == p.Scope
	samePath := c.choice == "" || c.choice == records.ChooseAuto || c.choice == p.Choice()
	return sameScope && samePath && !c.declared && !c.widen && c.via == "" && p.Hub() == ""
}

// isHealthy reports whether both clusters' checks pass at the first attempt.
func (r readdresser) isHealthy(ctx context.Context, p records.Peer) bool {
	c := r.attempt
	ctx, cancel := c.withTimeout(ctx, healthyTimeout, verifyTrips)
	defer cancel()

	if c.local.Verify(ctx, p, false, peercheck.Discard) != nil {
		return false
	}
	client := c.connector.client
	verify := func(l *rpc.Link) error { return client.RemoteVerify(ctx, l, false, peercheck.Discard) }
	return client.Call(ctx, p, verify) == nil
}

// learnAddresses updates both clusters' records, and returns this cluster's.
func (r readdresser) learnAddresses(ctx context.Context, p records.Peer) (_ records.Peer, err error) {
	c := r.attempt
	ctx, cancel := c.withTimeout(ctx, 2*joinTimeout, maintenanceTrips)
	defer cancel()

	if p.Transit != nil {
		err = r.tryTransit(ctx, p)
	} else {
		own := &rpc.LocateRequest{Endpoints: c.local.ownEndpoints()}
		err = c.connector.locator.Relocate(ctx, p.Name(), own, c.token.Endpoints)
	}
	if err != nil {
		return p, err
	}

	stored, found, err := c.connector.records.Get(ctx, p.Name())
	if err == nil && !found {
		err = fmt.Errorf("peer %s was disconnected by another command", p.Name())
	}
	return stored.Peer, err
}

// tryTransit adds the token's transit addresses until the connect is rolled back. Only the
// link can verify them, and it dials what the record has. The peer learns this cluster's
// addresses once the link is up.
func (r readdresser) tryTransit(ctx context.Context, p records.Peer) error {
	c := r.attempt
	earlier := p.Transit.Addresses
	fresh := hostport.Except(c.token.Transit, earlier)
	if len(fresh) == 0 {
		return errors.New("the token has no new transit address")
	}

	// This comes first, because a write that is interrupted may still succeed.
	c.undo = append(c.undo, func(ctx context.Context) error {
		return c.connector.records.Update(ctx, p, func(p *records.Peer) {
			if p.Transit != nil {
				p.Transit.Addresses = hostport.Merged(earlier, hostport.Except(p.Transit.Addresses, fresh))
			}
		})
	})
	return c.connector.locator.AddTransit(ctx, p, fresh, true)
}

// followSpec looks for an unreachable direct peer at the endpoints in its Peering that its
// record lacks. The next check shows whether that has helped.
func (r *Reconciler) followSpec(ctx context.Context, d declaration.Declaration, p records.Peer) {
	fresh := hostport.Except(d.APIAddresses(), p.Endpoints)
	if p.Transit != nil || p.Change != nil || hostport.CheckList(fresh) != nil {
		return
	}

	ctx, cancel := r.h.network.WithTimeout(ctx, p.Name(), joinTimeout, maintenanceTrips)
	defer cancel()
	own := &rpc.LocateRequest{}
	if local, err := r.h.role.describe(ctx); err == nil {
		own.Endpoints = local.ownEndpoints()
	}

	if err := r.h.locator.Relocate(ctx, p.Name(), own, fresh); err != nil {
		r.h.Log.Debug("a peer does not respond at its declared endpoints", "peer", p.Name(), "error", err)
	}
}
