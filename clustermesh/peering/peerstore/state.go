package peerstore

import (
	"encoding/json"
	"time"

	"causeway/clustermesh/peering/records"
	"causeway/internal/intent"
	"causeway/internal/upgrade"
)

// The rules that keep a peer's record within its intent, without I/O. The record
// repeats the decisions, because etcd's filter reads only that. See
// docs/develop/peering.md#decisions-about-peers.

// StoredIntent is the value of a key under IntentPrefix.
type StoredIntent struct {
	intent.Intent
	// Lost is true if the peer has a connection whose record this etcd lacks.
	Lost bool `json:"lost,omitempty"`
	// Seal authenticates the decisions when a node returns its copy.
	Seal string `json:"seal"`
}

// Key identifies a copy. The seal alone does not, until it has been verified.
func (i StoredIntent) Key() string { return i.Seal + string(records.Encode(i.Intent)) }

// State is a peer's intent and its record, which is nil if there is none. The
// record is replaced, and never modified in place.
type State struct {
	StoredIntent
	Record *records.Peer
}

func linkOf(p records.Peer) intent.Link {
	l := intent.Link{State: intent.Active, Connection: p.Connection(), User: p.User, Restricted: p.Restricted}
	if p.State == records.Left {
		l.State = intent.Ended
	}
	return l
}

// Adopt completes an intent that was not written together with its record.
func (s *State) Adopt(now time.Time) {
	switch link := s.Link.Value; {
	case s.Record == nil:
		// Whoever has deleted the record alone wanted the peer gone.
		if link.State == intent.Active && !s.Lost {
			s.Link.Set(link.In(intent.Disconnected), now)
		}
	case s.Lost:
		s.adoptCopy(*s.Record)
	default:
		s.upgrade(now)
	}
}

// upgrade adds the decisions that only the record has. That also replaces a damaged intent.
func (s *State) upgrade(now time.Time) {
	var upgraded intent.Intent
	value, err := upgrade.PeerIntent(records.Encode(s.Intent), records.EncodePeer(*s.Record), now)
	if err == nil {
		err = json.Unmarshal(value, &upgraded)
	}
	if err == nil { // Both were just encoded, so they always decode.
		s.Intent = upgraded
	}
}

// replace takes a new version of the record, whose user may be another or may have left.
func (s *State) replace(p records.Peer) {
	s.Record = &p

	link := s.Link.Value
	if !s.Lost && p.State != records.Joining && link.State == intent.Active && link.Connection == p.Connection() {
		s.Link.Amend(link.Then(linkOf(p)))
	}
}

// adoptCopy accepts the connection of a restored record if it is newer than the
// intent. That is the case if the copy came without its intent.
func (s *State) adoptCopy(p records.Peer) {
	newer := s.Link.Version == 0 || (p.State == records.Connected && p.Since.UnixMicro() > s.Link.Version)
	if newer && p.State != records.Joining && !s.Link.Value.Knows(p.Connection()) {
		s.connect(p)
	}
}

// connect makes p the latest connection.
func (s *State) connect(p records.Peer) {
	s.Connect(intent.Connection{Link: linkOf(p), Since: p.Since, Scope: p.Scope, Asked: p.Asked, Relay: p.Relay})
}

// Disconnect ends the connection, and bans introductions.
func (s *State) Disconnect(now time.Time) {
	link := s.Link.Value
	if s.Record != nil {
		link = link.Then(linkOf(*s.Record))
	}
	s.Link.Set(link.In(intent.Disconnected), now)
	s.Record = nil
	s.Lost = false
}

// Conform applies the intent to the record.
func (s *State) Conform(now time.Time) {
	link := s.Link.Value
	switch {
	case s.Record == nil:
	case s.Record.State == records.Joining && !link.Knows(s.Record.Connection()):
		return
	case s.Record.Connection() != link.Connection || link.State == intent.Disconnected:
		s.Record = nil
	default:
		p := *s.Record
		p.Scope = s.Scope()
		p.Relay = s.Relay.Value
		p.Restricted = link.Restricted
		p.Asked = nil
		p.Labels = s.Labels.Value.Of(p.Connection())
		if p.User != link.User {
			p.FirstUser = link.Connection
			p.User = link.User
		}
		if link.State == intent.Ended && p.State != records.Left {
			p = p.AfterLeave(now)
		} else if p.State == records.Joining { // a copy from just before the confirmation
			p.State = records.Connected
		}
		s.Record = &p
	}
	s.Lost = s.Record == nil && (s.Lost || link.State == intent.Active)
}

// Merge adds the decisions of another copy.
func (s *State) Merge(other intent.Intent) {
	before := s.Link.Version
	s.Intent = s.Intent.Merge(other)
	// A peer that calls although the copy has ended its connection is noted again.
	s.Lost = s.Lost && (s.Link.Version == before || s.Link.Value.State == intent.Active)
}
