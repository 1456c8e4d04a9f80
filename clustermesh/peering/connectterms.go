package peering

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/internal/intent"
	"causeway/internal/scope"
	"causeway/internal/validate"
)

// What a new connection inherits from the decisions about an earlier one.

// agreeOnTerms sets the joiner's limits, and says how they differ from the earlier ones.
func (c *connect) agreeOnTerms(ctx context.Context) error {
	peer := c.token.Cluster
	earlier, err := c.connector.records.Current(ctx, peer)
	if err != nil {
		return err
	}
	if err := c.connector.records.CheckRoom(ctx, earlier, !c.requested); err != nil {
		return err
	}
	c.terms = peerstore.TermsFor(earlier, c.scope, c.widen && c.requested)
	c.terms.AliasPodIPs = c.aliasPodIPs
	c.isolated = c.isolated || c.terms.Isolated
	if err := c.connector.records.CheckEnforceable(ctx, c.terms.Scope); err != nil {
		return err
	}
	switch t := c.terms; {
	case earlier.Record != nil && !records.Replaceable(*earlier.Record, c.local.Now()):
		if c.requested && !c.declared && t.Scope != earlier.Scope() {
			c.notice(StagePreflight, "to change the scope of an existing connection, run clustermesh peers set-scope %s", peer)
		}
		return nil // preflight reports the conflict
	case !c.requested:
		return t.CheckIntroduction(c.local.Self.Cluster, c.widen)
	case t.Wider != "" && !c.widen && !c.declared:
		return fmt.Errorf("this would widen the earlier scope of %s, %s: to do that, pass %s, "+
			"or omit --export and --import to keep it", peer, t.Wider, peerstore.WidenFlag)
	case t.Wider != "":
		c.notice(StagePreflight, "widening the earlier scope of %s: %s", peer, t.Wider)
	case t.Scope != c.scope:
		c.notice(StagePreflight, "%s keeps its earlier limits (%s): change them with clustermesh peers set-scope",
			peer, t.Scope)
	}
	return nil
}

// termsOf returns the issuer's limits for a joiner. Its error is suitable as the
// response, and names no namespace.
func (v *server) termsOf(ctx context.Context, token presentedToken, peer string) (peerstore.Terms, error) {
	earlier, err := v.records.Current(ctx, peer)
	introduced := token.For != "" && token.ForAuthority == nil
	if err == nil {
		err = v.records.CheckRoom(ctx, earlier, introduced)
	}
	if errors.Is(err, peerstore.ErrTooManyIntents) {
		return peerstore.Terms{}, rpc.Reject(codes.FailedPrecondition, rpc.Refusal_CONFLICT, "%s", err)
	}
	if err != nil {
		return peerstore.Terms{}, v.localFailure(err)
	}
	self := v.Self.Cluster
	t := peerstore.TermsFor(earlier, token.Scope, token.Widen)
	t.AliasPodIPs = token.AliasPodIPs
	disconnected := earlier.Link.Value.State == intent.Disconnected
	switch {
	case earlier.Record != nil && !records.Replaceable(*earlier.Record, v.Now()): // the caller reports the conflict
	case introduced:
		err = t.CheckIntroduction(self, token.Widen)
	case t.Wider != "" && !token.Widen && token.ForAuthority == nil: // a Peering asks for the scope that it lists
		err = fmt.Errorf("the token would widen the scope that cluster %s had for %s: "+
			"create another there, without --export and --import, or with %s", self, peer, peerstore.WidenFlag)
	case token.Revision < earlier.IntentRevision && (disconnected || t.Wider != ""):
		err = fmt.Errorf("cluster %s has disconnected or limited %s since it created the token: create a new one",
			self, peer)
	}
	if err != nil {
		return t, rpc.Reject(codes.FailedPrecondition, rpc.Refusal_CONFLICT, "%s", err)
	}
	return t, nil
}

// TokenNotes returns one sentence for each cluster that could use a token with these
// options, and whose earlier scope would then matter.
func (d *Decisions) TokenNotes(ctx context.Context, o tokens.Options) (notes []string, err error) {
	all, err := d.records.Intents(ctx)
	for _, i := range all {
		if !i.Scope().Limited() {
			continue
		}
		earlier, err := d.records.Read(ctx, i.Peer)
		if err != nil {
			return nil, err
		}
		var note string
		switch t := peerstore.TermsFor(earlier, o.Scope, o.Widen); {
		case t.Wider != "" && o.Widen:
			note = "this widens its " + t.Wider
		case earlier.Record != nil && !records.Replaceable(*earlier.Record, d.Now()):
		case t.Wider != "":
			note = fmt.Sprintf("it is rejected, because widening its %s needs %s", t.Wider, peerstore.WidenFlag)
		case t.Scope != o.Scope:
			note = fmt.Sprintf("it keeps its earlier limits (%s)", t.Scope)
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
	err = d.records.Decide(ctx, peer, func(state *peerstore.State) error {
		if state.Record != nil || state.Lost {
			return fmt.Errorf("cluster %s is still a peer: first run %s", peer,
				records.DisconnectCommand(peer, state.Record != nil && state.Record.Declared))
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
