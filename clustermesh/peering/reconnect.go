package peering

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"

	"causeway/identity"
	"causeway/internal/intent"
	"causeway/internal/scope"
	"causeway/internal/validate"
)

// What a new connection inherits from the decisions about an earlier one.

// widenFlag is the CLI's flag for ConnectOptions.Widen and its like.
const widenFlag = "--allow-wider-access"

// terms are the limits of a new connection.
type terms struct {
	earlier snapshot
	scope   scope.Scope
	asked   intent.Directions
	// isolated is true if the limits rule out introductions.
	isolated bool
	// wider describes what the scope adds to the earlier one.
	wider string
	// aliasPodIPs rules out real IPs.
	aliasPodIPs bool
}

// termsFor combines a request with the earlier decisions. Without widen, a direction
// that the request does not limit keeps its earlier limit.
func termsFor(earlier snapshot, requested scope.Scope, widen bool) terms {
	t := terms{earlier: earlier, scope: requested, asked: intent.Both}
	if !widen {
		t.scope = requested.Or(earlier.Scope())
		t.asked = intent.Limited(requested)
		t.isolated = t.renews() && earlier.record.Isolated
	}
	t.isolated, t.wider = t.isolated || t.scope.Limited(), t.scope.Beyond(earlier.Scope())
	return t
}

// renews reports whether neither cluster has ended the earlier connection, which
// has then only expired.
func (t terms) renews() bool { return t.earlier.record != nil && t.earlier.record.State == Connected }

// realIPs returns the RealIPs of a new record for a cluster with that CA. A renewal
// keeps them.
func (t terms) realIPs(authority string) identity.RealIPs {
	switch old := t.earlier.record; {
	case t.aliasPodIPs:
	case !t.renews() || old.Authority != authority:
		return wantsRealIPs
	case old.RealIPs.Preferred && len(old.RealIPs.CIDRs) > 0:
		return identity.RealIPs{CIDRs: old.RealIPs.CIDRs, Preferred: true}
	}
	return identity.RealIPs{}
}

// applyAddresses sets the addresses that a new record starts with. A renewal keeps its
// aliases, unless it has real IPs, which are checked anew.
func (t terms) applyAddresses(p *Peer) {
	p.RealIPs = t.realIPs(p.Authority)
	if old := t.earlier.record; t.renews() && old.Authority == p.Authority && !p.RealIPs.Preferred &&
		old.CheckAliases() == nil {
		p.Aliases = old.Aliases
	}
}

// apply sets the limits in a new record.
func (t terms) apply(p *Peer) {
	p.Scope = t.scope
	p.Asked = &t.asked
	p.Isolated = p.Isolated || t.isolated
	p.Doubted = t.doubts06(p)
	t.applyAddresses(p)
	if t.earlier.DeniesRelay() || (t.renews() && t.earlier.record.Authority == p.Authority) {
		p.Relay = t.earlier.Relay.Value
	}
}

// checkIntroduction rejects an introduction that would undo a decision of cluster self.
func (t terms) checkIntroduction(self string, liftDisconnect bool) error {
	decision := "had a scope for"
	switch {
	case t.earlier.Scope().Limited():
	case t.earlier.Link.Value.State == intent.Disconnected && !liftDisconnect:
		decision = "has disconnected"
	default:
		return nil
	}

	err := fmt.Errorf("cluster %s %s %s, which an introduction cannot lift: connect the two with a token, "+
		"or first run clustermesh peers forget %[3]s in %[1]s", self, decision, t.earlier.Peer)
	return withCode(Refusal_NOT_INTRODUCED, err)
}

// agreeOnTerms sets the joiner's limits, and says how they differ from the earlier ones.
func (c *connect) agreeOnTerms(ctx context.Context) error {
	peer := c.token.Cluster
	earlier, err := c.connector.records.current(ctx, peer)
	if err != nil {
		return err
	}
	if err := c.connector.records.checkRoom(ctx, earlier, !c.requested); err != nil {
		return err
	}
	c.terms = termsFor(earlier, c.scope, c.widen && c.requested)
	c.terms.aliasPodIPs = c.aliasPodIPs
	c.isolated = c.isolated || c.terms.isolated
	if err := c.connector.records.checkEnforceable(ctx, c.terms.scope); err != nil {
		return err
	}
	switch t := c.terms; {
	case earlier.record != nil && !replaceable(*earlier.record, c.local.Now()):
		if c.requested && !c.declared && t.scope != earlier.Scope() {
			c.notice(StagePreflight, "to change the scope of an existing connection, run clustermesh peers set-scope %s", peer)
		}
		return nil // preflight reports the conflict
	case !c.requested:
		return t.checkIntroduction(c.local.Self.Cluster, c.widen)
	case t.wider != "" && !c.widen && !c.declared:
		return fmt.Errorf("this would widen the earlier scope of %s, %s: to do that, pass %s, "+
			"or omit --export and --import to keep it", peer, t.wider, widenFlag)
	case t.wider != "":
		c.notice(StagePreflight, "widening the earlier scope of %s: %s", peer, t.wider)
	case t.scope != c.scope:
		c.notice(StagePreflight, "%s keeps its earlier limits (%s): change them with clustermesh peers set-scope",
			peer, t.scope)
	}
	return nil
}

// termsOf returns the issuer's limits for a joiner. Its error is suitable as the
// response, and names no namespace.
func (v *server) termsOf(ctx context.Context, token presentedToken, peer string) (terms, error) {
	earlier, err := v.records.current(ctx, peer)
	introduced := token.For != "" && token.ForAuthority == nil
	if err == nil {
		err = v.records.checkRoom(ctx, earlier, introduced)
	}
	if errors.Is(err, errTooManyIntents) {
		return terms{}, reject(codes.FailedPrecondition, Refusal_CONFLICT, "%s", err)
	}
	if err != nil {
		return terms{}, v.localFailure(err)
	}
	self := v.Self.Cluster
	t := termsFor(earlier, token.Scope, token.Widen)
	t.aliasPodIPs = token.AliasPodIPs
	disconnected := earlier.Link.Value.State == intent.Disconnected
	switch {
	case earlier.record != nil && !replaceable(*earlier.record, v.Now()): // the caller reports the conflict
	case introduced:
		err = t.checkIntroduction(self, token.Widen)
	case t.wider != "" && !token.Widen && token.ForAuthority == nil: // a Peering asks for the scope that it lists
		err = fmt.Errorf("the token would widen the scope that cluster %s had for %s: "+
			"create another there, without --export and --import, or with %s", self, peer, widenFlag)
	case token.revision < earlier.intentRevision && (disconnected || t.wider != ""):
		err = fmt.Errorf("cluster %s has disconnected or limited %s since it created the token: create a new one",
			self, peer)
	}
	if err != nil {
		return t, reject(codes.FailedPrecondition, Refusal_CONFLICT, "%s", err)
	}
	return t, nil
}

// TokenNotes returns one sentence for each cluster that could use a token with these
// options, and whose earlier scope would then matter.
func (d *Decisions) TokenNotes(ctx context.Context, o TokenOptions) (notes []string, err error) {
	all, err := d.records.intents(ctx)
	for _, i := range all {
		if !i.Scope().Limited() {
			continue
		}
		earlier, err := d.records.read(ctx, i.Peer)
		if err != nil {
			return nil, err
		}
		var note string
		switch t := termsFor(earlier, o.Scope, o.Widen); {
		case t.wider != "" && o.Widen:
			note = "this widens its " + t.wider
		case earlier.record != nil && !replaceable(*earlier.record, d.Now()):
		case t.wider != "":
			note = fmt.Sprintf("it is rejected, because widening its %s needs %s", t.wider, widenFlag)
		case t.scope != o.Scope:
			note = fmt.Sprintf("it keeps its earlier limits (%s)", t.scope)
		}
		if note != "" {
			notes = append(notes, fmt.Sprintf("if %s reconnects with this token, %s", i.Peer, note))
		}
	}
	return notes, err
}

// Forget lifts all decisions about a disconnected cluster, so that it connects like a
// new one. It describes those that there were, if any. It needs the CA key.
func (d *Decisions) Forget(ctx context.Context, peer string) (lifted string, err error) {
	if err := validate.Name("cluster", peer); err != nil {
		return "", err
	}
	err = d.records.decide(ctx, peer, func(state *peerState) error {
		if state.record != nil || state.Lost {
			return fmt.Errorf("cluster %s is still a peer: first run %s", peer,
				DisconnectCommand(peer, state.record != nil && state.record.Declared))
		}
		var all []string
		if link := state.Link.Value; link.State == intent.Disconnected {
			all = append(all, "the ban on introductions")
			state.Link.Set(link.In(intent.Ended), d.Now())
		}
		if state.Scope().Limited() {
			all = append(all, fmt.Sprintf("the scope (%s)", state.Scope()))
			state.SetScope(scope.Scope{}, intent.Both, d.Now())
		}
		if state.DeniesRelay() {
			all = append(all, "hub deny")
			state.Relay.Set(nil, d.Now())
		}
		lifted = strings.Join(all, ", ")
		return nil
	})
	if err == nil && lifted != "" {
		d.Log.Info("forgot a former peer", "cluster", peer, "lifted", lifted)
	}
	return lifted, err
}

// toReplace returns the record that a connect replaces, once its decisions are stored
// apart from it. It fails if the limits have changed since t was computed.
func (r *recordStore) toReplace(ctx context.Context, t terms) (old storedPeer, found bool, err error) {
	peer := t.earlier.Peer
	err = r.decide(ctx, peer, func(s *peerState) error {
		was := t.earlier.Link.Value.State
		is := s.Link.Value.State
		if s.Scope() != t.earlier.Scope() || (is == intent.Disconnected && was != is) {
			return fmt.Errorf("another command has just disconnected or limited peer %s", peer)
		}
		return nil
	})
	if err != nil {
		return old, false, err
	}
	return r.get(ctx, peer)
}
