package peering

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/internal/intent"
	"causeway/internal/validate"
)

// BackupIntents returns the decisions about all current and former peers.
func (d *Decisions) BackupIntents(ctx context.Context) (values []json.RawMessage, err error) {
	all, err := d.records.intents(ctx)
	for _, i := range all {
		values = append(values, encode(i.Intent))
	}
	return values, err
}

// PeerBackup is the peers' part of a backup, and how to restore it.
type PeerBackup struct {
	Records []Peer
	// Intents is the result of [Decisions.BackupIntents].
	Intents []json.RawMessage
	// Skipped lists peers that count as disconnected, unless they have a record.
	Skipped []string
	// Overwrite replaces existing records. Widen also undoes later decisions.
	Overwrite, Widen bool
}

// Check rejects a damaged backup.
func (b PeerBackup) Check() (err error) {
	for _, value := range b.Intents {
		_, invalid := decodeIntent(value)
		err = errors.Join(err, invalid)
	}
	for _, peer := range b.Skipped {
		err = errors.Join(err, validate.Name("cluster", peer))
	}
	return err
}

// RestoredPeers is the result of [Decisions.RestorePeers].
type RestoredPeers struct {
	// Written and Same count records. Different has the keys of those that need
	// Overwrite.
	Written, Same int
	Different     []string
	// Notes has a sentence for each peer whose access differs from the backup's, or
	// was widened.
	Notes []string
}

// RestorePeers restores records and their etcd users. Scopes, disconnects and
// revocations that are newer than the backup remain. It is idempotent.
func (d *Decisions) RestorePeers(ctx context.Context, b PeerBackup) (done RestoredPeers, err error) {
	if err := b.Check(); err != nil {
		return done, err
	}
	saved := map[string]peerState{}
	for _, peer := range b.Skipped {
		saved[peer] = peerState{}
	}
	for _, value := range b.Intents {
		i, _ := decodeIntent(value) // checked above
		saved[i.Peer] = peerState{storedIntent: i}
	}
	for _, p := range b.Records {
		saved[p.Name()] = peerState{saved[p.Name()].storedIntent, &p}
	}
	if len(b.Records) > 0 {
		if err := d.restoreNodesIntents(ctx, &done); err != nil {
			return done, err
		}
	}
	for _, peer := range slices.Sorted(maps.Keys(saved)) {
		if err := d.restoreSaved(ctx, peer, saved[peer], b, &done); err != nil {
			return done, err
		}
	}
	all, err := d.records.intents(ctx)
	for _, i := range all {
		if i.Lost {
			done.Notes = append(done.Notes, fmt.Sprintf("the backup lacks the current connection with %s: restore a "+
				"newer one, or run clustermesh disconnect in both clusters and connect them again", i.Peer))
		}
	}
	return done, err
}

// restoreNodesIntents writes the decisions that only nodes know. It does not wait for
// silent ones, because a restore is the remedy if they never return.
func (d *Decisions) restoreNodesIntents(ctx context.Context, done *RestoredPeers) error {
	missed, err := d.missedIntents(ctx)
	if err != nil {
		done.Notes = append(done.Notes, fmt.Sprintf("check the scopes with clustermesh peers, because %s", err))
	}
	for _, i := range missed {
		if _, err := d.role.restoreIntent(ctx, i); err != nil {
			return err
		}
	}
	return nil
}

// restoreSaved restores one peer, and adds the outcome to done.
func (d *Decisions) restoreSaved(
	ctx context.Context, peer string, saved peerState, b PeerBackup, done *RestoredPeers,
) error {
	ca, err := d.role.authority(ctx)
	if err != nil {
		return err
	}
	before, err := d.records.read(ctx, peer)
	if err != nil {
		return err
	}
	if before.damage != nil && (!b.Overwrite || saved.record == nil) {
		done.Different = append(done.Different, PeerKey(peer))
		return nil
	}
	var outcome RestoredPeers
	err = d.records.decide(ctx, peer, func(state *peerState) error {
		for _, i := range d.memory.all() { // a new etcd may not have them yet
			if i.Peer == peer && i.Seal == intentSeal(ca, i.Intent) {
				state.merge(i.Intent)
			}
		}
		state.merge(saved.Intent)
		state.conform(d.Now())
		outcome = *done
		if saved.record != nil {
			state.restore(*saved.record, b, d.Now(), &outcome)
		} else if state.record == nil && slices.Contains(b.Skipped, peer) {
			state.disconnect(d.Now())
		}
		return nil
	})
	if err != nil {
		return err
	}
	*done = outcome
	return d.records.repairUser(ctx, peer)
}

// restore applies a backup's record.
func (s *peerState) restore(p Peer, b PeerBackup, now time.Time, done *RestoredPeers) {
	writes := s.record == nil || b.Overwrite
	if writes {
		s.adoptCopy(p)
	}
	switch wider := s.widenedBy(p); {
	case wider == "":
	case b.Widen && writes:
		done.Notes = append(done.Notes, fmt.Sprintf("widened the access of %s: %s", s.Peer, wider))
		s.revertTo(p, now)
		p.Declared = false // or the lack of a Peering would disconnect it again
	default:
		done.Notes = append(done.Notes, fmt.Sprintf("kept the newer limits of %s; --overwrite %s would change: %s",
			s.Peer, widenFlag, wider))
	}
	next := peerState{s.storedIntent, &p}
	if s.record != nil && !s.record.Exposed.IsZero() {
		p.Exposed = s.record.Exposed // a revoked node still knows the key
	}
	next.conform(now)
	if next.record != nil && s.record != nil {
		next.record.Seal = s.record.Seal
	}
	switch {
	case next.record == nil || next.record.State == Joining:
	case sameRecord(next.record, s.record):
		done.Same++
	case writes:
		s.record = next.record
		done.Written++
	default:
		done.Different = append(done.Different, PeerKey(s.Peer))
	}
}

// widenedBy describes what a record allows beyond the intent, or returns "".
func (s *peerState) widenedBy(p Peer) string {
	if p.State != Connected {
		return ""
	}
	var all []string
	if s.Link.Value.State != intent.Active {
		all = append(all, "from disconnected to connected")
	}
	if wider := p.Scope.Beyond(s.Scope()); wider != "" {
		all = append(all, wider)
	}
	if relayText(intent.StricterRelay(p.Relay, s.Relay.Value)) != relayText(p.Relay) {
		all = append(all, fmt.Sprintf("relaying from %s to %s", relayText(s.Relay.Value), relayText(p.Relay)))
	}
	return strings.Join(all, "; ")
}

// revertTo makes the decisions of an old record again. A working connection stays,
// and so does the user that replaced one which a revoked node knows.
func (s *peerState) revertTo(p Peer, now time.Time) {
	switch link := s.Link.Value; {
	case link.State == intent.Active:
	case link.Connection == p.Connection():
		s.Link.Set(link.In(intent.Active), now)
	default:
		s.Link.Set(link.Then(linkOf(p)), now)
	}
	s.SetScope(p.Scope, intent.Both, now)
	s.Relay.Set(p.Relay, now)
}
