package peering

import (
	"time"

	"causeway/internal/intent"
	"causeway/internal/scope"
)

// The rules that keep a peer's record within its intent, without I/O. The record
// repeats the decisions, because etcd's filter and 0.4.0 read only that. See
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

// adopt updates the intent after a write to the record alone, as by 0.4.0.
func (s *peerState) adopt(now time.Time) {
	link, p := s.Link.Value, s.record
	switch {
	case p == nil:
		if link.State == intent.Active && !s.Lost {
			s.Link.Set(link.In(intent.Disconnected), now)
		}
	case p.State == Joining: // a connect that fails must decide nothing
	case s.Lost:
		s.adoptCopy(*p)
	case !link.Knows(p.Connection()):
		s.connect(*p)
	case !link.Rejects(p.Connection()):
		s.Export.Update(p.Scope.Export, now)
		s.Import.Update(p.Scope.Import, now)
		s.Relay.Update(p.Relay, now)
		s.Link.Amend(link.Then(linkOf(*p)))
	}
}

// adoptCopy accepts the connection of a restored record if it is newer than the
// intent. That is the case if 0.4.0 made the copy.
func (s *peerState) adoptCopy(p Peer) {
	newer := s.Link.Version == 0 || (p.State == Connected && p.Since.UnixMicro() > s.Link.Version)
	if newer && p.State != Joining && !s.Link.Value.Knows(p.Connection()) {
		s.connect(p)
	}
}

// connect makes p the latest connection. Limits that nobody asked to lift remain.
func (s *peerState) connect(p Peer) {
	at := p.Since
	if p.State == Left {
		at = time.Time{} // its decisions are of unknown age
	}
	s.Link.Set(s.Link.Value.Then(linkOf(p)), at)
	asked := Directions{!p.Scope.Export.All(), !p.Scope.Import.All()}
	if p.Asked != nil {
		asked = *p.Asked
	}
	s.setScope(p.Scope, asked, at)
	switch {
	case s.DeniesRelay():
	case p.Relay == nil:
		s.Relay.Amend(nil)
	default:
		s.Relay.Update(p.Relay, at)
	}
}

// setScope decides the given directions, also if their values stay the same: that
// overrides an older decision which only an unreachable node knows.
func (s *peerState) setScope(to scope.Scope, which Directions, at time.Time) {
	if which.Export {
		s.Export.Set(to.Export, at)
	}
	if which.Import {
		s.Import.Set(to.Import, at)
	}
}

// disconnect ends the connection, and bans introductions.
func (s *peerState) disconnect(now time.Time) {
	link := s.Link.Value
	if s.record != nil {
		link = link.Then(linkOf(*s.record))
	}
	s.Link.Set(link.In(intent.Disconnected), now)
	s.record, s.Lost = nil, false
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
		p.Scope, p.Relay, p.Restricted, p.Asked = s.Scope(), s.Relay.Value, link.Restricted, nil
		p.Labels = s.Labels.Value.Of(p.Connection())
		if p.User != link.User {
			p.FirstUser, p.User = link.Connection, link.User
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
	p.State, p.Since, p.Transit, p.Change = Left, now, nil, nil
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
