package peerstore

import (
	"context"
	"fmt"

	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/intent"
	"causeway/internal/scope"
)

// WidenFlag is the CLI's flag for ConnectOptions.Widen and its like.
const WidenFlag = "--allow-wider-access"

// Terms are the limits of a new connection.
type Terms struct {
	Earlier Snapshot
	Scope   scope.Scope
	asked   intent.Directions
	// Isolated is true if the limits rule out introductions.
	Isolated bool
	// Wider describes what the scope adds to the earlier one.
	Wider string
	// AliasPodIPs rules out real IPs.
	AliasPodIPs bool
}

// renews reports whether neither cluster has ended the earlier connection, which
// has then only expired.
func (t Terms) renews() bool {
	return t.Earlier.Record != nil && t.Earlier.Record.State == records.Connected
}

// realIPs returns the RealIPs of a new record for a cluster with that CA. A renewal
// keeps them.
func (t Terms) realIPs(authority string) identity.RealIPs {
	switch old := t.Earlier.Record; {
	case t.AliasPodIPs:
	case !t.renews() || old.Authority != authority:
		return addressplan.WantsRealIPs
	case old.RealIPs.Preferred && len(old.RealIPs.CIDRs) > 0:
		return identity.RealIPs{CIDRs: old.RealIPs.CIDRs, Preferred: true}
	}
	return identity.RealIPs{}
}

// ApplyAddresses sets the addresses that a new record starts with. A renewal keeps its
// aliases, unless it has real IPs, which are checked anew.
func (t Terms) ApplyAddresses(p *records.Peer) {
	p.RealIPs = t.realIPs(p.Authority)
	if old := t.Earlier.Record; t.renews() && old.Authority == p.Authority && !p.RealIPs.Preferred &&
		old.CheckAliases() == nil {
		p.Aliases = old.Aliases
	}
}

// Apply sets the limits in a new record.
func (t Terms) Apply(p *records.Peer) {
	p.Scope = t.Scope
	p.Asked = &t.asked
	p.Isolated = p.Isolated || t.Isolated
	p.Doubted = t.doubts06(p)
	t.ApplyAddresses(p)
	if t.Earlier.DeniesRelay() || (t.renews() && t.Earlier.Record.Authority == p.Authority) {
		p.Relay = t.Earlier.Relay.Value
	}
}

// CheckIntroduction rejects an introduction that would undo a decision of cluster self.
func (t Terms) CheckIntroduction(self string, liftDisconnect bool) error {
	decision := "had a scope for"
	switch {
	case t.Earlier.Scope().Limited():
	case t.Earlier.Link.Value.State == intent.Disconnected && !liftDisconnect:
		decision = "has disconnected"
	default:
		return nil
	}

	err := fmt.Errorf("cluster %s %s %s, which an introduction cannot lift: connect the two with a token, "+
		"or first run clustermesh peers forget %[3]s in %[1]s", self, decision, t.Earlier.Peer)
	return rpc.WithCode(rpc.Refusal_NOT_INTRODUCED, err)
}

// TermsFor combines a request with the earlier decisions. Without widen, a direction
// that the request does not limit keeps its earlier limit.
func TermsFor(earlier Snapshot, requested scope.Scope, widen bool) Terms {
	t := Terms{Earlier: earlier, Scope: requested, asked: intent.Both}
	if !widen {
		t.Scope = requested.Or(earlier.Scope())
		t.asked = intent.Limited(requested)
		t.Isolated = t.renews() && earlier.Record.Isolated
	}
	t.Isolated, t.Wider = t.Isolated || t.Scope.Limited(), t.Scope.Beyond(earlier.Scope())
	return t
}

// ToReplace returns the record that a connect replaces, once its decisions are stored
// apart from it. It fails if the limits have changed since t was computed.
func (r *Store) ToReplace(ctx context.Context, t Terms) (old StoredPeer, found bool, err error) {
	peer := t.Earlier.Peer
	err = r.Decide(ctx, peer, func(s *State) error {
		was := t.Earlier.Link.Value.State
		is := s.Link.Value.State
		if s.Scope() != t.Earlier.Scope() || (is == intent.Disconnected && was != is) {
			return fmt.Errorf("another command has just disconnected or limited peer %s", peer)
		}
		return nil
	})
	if err != nil {
		return old, false, err
	}
	return r.Get(ctx, peer)
}
