package peerstore

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"causeway/clustermesh/peering/records"
	"causeway/internal/intent"
	"causeway/internal/validate"
)

// Backup is the peers' part of a backup, and how to restore it.
type Backup struct {
	Records []records.Peer
	// Intents is the result of [peering.Decisions.BackupIntents].
	Intents []json.RawMessage
	// Skipped lists peers that count as disconnected, unless they have a record.
	Skipped []string
	// Overwrite replaces existing records. Widen also undoes later decisions.
	Overwrite, Widen bool
}

// Check rejects a damaged backup.
func (b Backup) Check() (err error) {
	for _, value := range b.Intents {
		_, invalid := DecodeIntent(value)
		err = errors.Join(err, invalid)
	}
	for _, peer := range b.Skipped {
		err = errors.Join(err, validate.Name("cluster", peer))
	}
	return err
}

// Restored is the result of [peering.Decisions.RestorePeers].
type Restored struct {
	// Written and Same count records. Different has the keys of those that need
	// Overwrite.
	Written, Same int
	Different     []string
	// Notes has a sentence for each peer whose access differs from the backup's, or
	// was widened.
	Notes []string
}

// Restore applies a backup's record.
func (s *State) Restore(p records.Peer, b Backup, now time.Time, done *Restored) {
	writes := s.Record == nil || b.Overwrite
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
			s.Peer, WidenFlag, wider))
	}
	next := State{s.StoredIntent, &p}
	if s.Record != nil && !s.Record.Exposed.IsZero() {
		p.Exposed = s.Record.Exposed // a revoked node still knows the key
	}
	next.Conform(now)
	if next.Record != nil && s.Record != nil {
		next.Record.Seal = s.Record.Seal
	}
	switch {
	case next.Record == nil || next.Record.State == records.Joining:
	case SameRecord(next.Record, s.Record):
		done.Same++
	case writes:
		s.Record = next.Record
		done.Written++
	default:
		done.Different = append(done.Different, records.PeerKey(s.Peer))
	}
}

// widenedBy describes what a record allows beyond the intent, or returns "".
func (s *State) widenedBy(p records.Peer) string {
	if p.State != records.Connected {
		return ""
	}
	var all []string
	if s.Link.Value.State != intent.Active {
		all = append(all, "from disconnected to connected")
	}
	if wider := p.Scope.Beyond(s.Scope()); wider != "" {
		all = append(all, wider)
	}
	if records.RelayText(intent.StricterRelay(p.Relay, s.Relay.Value)) != records.RelayText(p.Relay) {
		all = append(all,
			fmt.Sprintf("relaying from %s to %s", records.RelayText(s.Relay.Value), records.RelayText(p.Relay)))
	}
	return strings.Join(all, "; ")
}

// revertTo makes the decisions of an old record again. A working connection stays,
// and so does the user that replaced one which a revoked node knows.
func (s *State) revertTo(p records.Peer, now time.Time) {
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
