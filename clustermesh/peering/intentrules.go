package peering

import (
	"encoding/json"
	"time"

	"causeway/internal/intent"
	"causeway/internal/upgrade"
)

// The rules that keep a peer's record within its intent, without I/O. The record
// repeats the decisions, because etcd's filter reads only that. See
// docs/develop/intent.md.

// storedIntent is the value of a key under intentPrefix.
type storedIntent struct {
	intent.Intent
	// Lost is true if the peer has a connection whose record this etcd lacks.
	Lost bool `json:"lost,omitempty"`
	// Seal authenticates the decisions when a node returns its copy.
	Seal string `json:"seal"`
}

// key identifies a copy. The seal alone does not, until it has been verified.
func (i storedIntent) key() string { return i.Seal + string(encode(i.Intent)) }

// peerState is a peer's intent and its record, which is nil if there is none. The
// record is replaced, and never modified in place.
type peerState struct {
	storedIntent
	record *Peer
}

func linkOf(p Peer) intent.Link {
	l := intent.Link{State: intent.Active, Connection: p.Connection(), User: p.User, Restricted: p.Restricted}
	if p.State == Left {
		l.State = intent.Ended
	}
	return l
}

// adopt completes an intent that was not written together with its record.
func (s *peerState) adopt(now time.Time) {
	switch link := s.Link.Value; {
	case s.record == nil:
		// Whoever has deleted the record alone wanted the peer gone.
		if link.State == intent.Active && !s.Lost {
			s.Link.Set(link.In(intent.Disconnected), now)
		}
	case s.Lost:
		s.adoptCopy(*s.record)
	default:
		s.upgrade(now)
	}
}

// upgrade adds the decisions that only the record has. That also replaces a damaged intent.
func (s *peerState) upgrade(now time.Time) {
	var upgraded intent.Intent
	value, err := upgrade.PeerIntent(encode(s.Intent), EncodePeer(*s.record), now)
	if err == nil {
		err = json.Unmarshal(value, &upgraded)
	}
	if err == nil { // Both were just encoded, so they always decode.
		s.Intent = upgraded
	}
}

// replace takes a new version of the record, whose user may be another or may have left.
func (s *peerState) replace(p Peer) {
	s.record = &p

	link := s.Link.Value
	if !s.Lost && p.State != Joining && link.State == intent.Active && link.Connection == p.Connection() {
		s.Link.Amend(link.Then(linkOf(p)))
	}
}

// adoptCopy accepts the connection of a restored record if it is newer than the
// intent. That is the case if the copy came without its intent.
func (s *peerState) adoptCopy(p Peer) {
	newer := s.Link.Version == 0 || (p.State == Connected && p.Since.UnixMicro() > s.Link.Version)
	if newer && p.State != Joining && !s.Link.Value.Knows(p.Connection()) {
		s.connect(p)
	}
}

// connect makes p the latest connection.
func (s *peerState) connect(p Peer) {
	s.Connect(intent.Connection{Link: linkOf(p), Since: p.Since, Scope: p.Scope, Asked: p.Asked, Relay: p.Relay})
}

// disconnect ends the connection, and bans introductions.
func (s *peerState) disconnect(now time.Time) {
	link := s.Link.Value
	if s.record != nil {
		link = link.Then(linkOf(*s.record))
	}
	s.Link.Set(link.In(intent.Disconnected), now)
	s.record = nil
	s.Lost = false
}

// conform applies the intent to the record.
func (s *peerState) conform(now time.Time) {
	link := s.Link.Value
	switch {
	case s.record == nil:
	case s.record.State == Joining && !link.Knows(s.record.Connection()):
		return
	case s.record.Connection() != link.Connection || link.State == intent.Disconnected:
		s.record = nil
	default:
		p := *s.record
		p.Scope = s.Scope()
		p.Relay = s.Relay.Value
		p.Restricted = link.Restricted
		p.Asked = nil
		p.Labels = s.Labels.Value.Of(p.Connection())
		if p.User != link.User {
			p.FirstUser = link.Connection
			p.User = link.User
		}
		if link.State == intent.Ended && p.State != Left {
			p = p.left(now)
		} else if p.State == Joining { // a copy from just before the confirmation
			p.State = Connected
		}
		s.record = &p
	}
	s.Lost = s.record == nil && (s.Lost || link.State == intent.Active)
}

// merge adds the decisions of another copy.
func (s *peerState) merge(other intent.Intent) {
	before := s.Link.Version
	s.Intent = s.Merge(other)
	// A peer that calls although the copy has ended its connection is noted again.
	s.Lost = s.Lost && (s.Link.Version == before || s.Link.Value.State == intent.Active)
}

// left returns the record of a peer that has ended the connection.
func (p Peer) left(now time.Time) Peer {
	p.State = Left
	p.Since = now
	p.Transit = nil
	p.Change = nil
	return p
}

// within returns what both the record and the intent allow. A node applies this,
// because either may be stale. ok is false if the connection has ended.
func (p Peer) within(i intent.Intent) (_ Peer, ok bool) {
	link := i.Link.Value
	if link.Rejects(p.Connection()) && (p.State != Left || link.State != intent.Ended) {
		return p, false
	}
	p.Scope = p.Scope.Intersect(i.Scope())
	if i.Relay.Version != 0 {
		p.Relay = intent.StricterRelay(p.Relay, i.Relay.Value)
	}
	p.Labels = i.Labels.Value.Of(p.Connection())
	return p, true
}
