package flowjoin

import (
	"slices"
	"time"

	"causeway/lb/outcome"
	"causeway/observe/flow"
)

// selection applies a query's filters to connections.
type selection struct {
	// wire is the query for the agents. It selects at least one record of each
	// connection that matches.
	wire    flow.Query
	fetched *flow.Matcher
	// included applies only Include, and allowed only Exclude.
	included, allowed *flow.Matcher
	states            []flow.State
	// needsAll is set if Exclude cannot be applied to a part of the records.
	needsAll bool
	apart    bool
}

func newSelection(q Query) (s *selection, err error) {
	if _, err := q.Compile(); err != nil {
		return nil, err
	}
	s = &selection{wire: q.Query, states: q.States, apart: q.Apart}
	s.wire.Include = slices.Clone(q.Include)
	for i := range s.wire.Include {
		// Only the source's node knows the Service, and these may be the other's.
		if f := &s.wire.Include[i]; tellsRecordsApart(*f) {
			f.Services = nil
		}
	}
	s.widenForDenials(q.Include)
	s.needsAll = slices.ContainsFunc(q.Exclude, splitsConnections)
	if len(q.Include) > 0 {
		// These could exclude the only records that Include matches.
		s.wire.Exclude = slices.DeleteFunc(slices.Clone(q.Exclude), splitsConnections)
	}
	if s.fetched, err = s.wire.Compile(); err != nil {
		return nil, err
	}
	if s.included, err = (flow.Query{Include: q.Include}).Compile(); err != nil {
		return nil, err
	}
	s.allowed, err = flow.Query{Exclude: q.Exclude}.Compile()
	return s, err
}

// widenForDenials adds the filters of [sentDenials], as far as a query has room.
func (s *selection) widenForDenials(filters []flow.Filter) {
	for _, f := range filters {
		sent, needed := sentDenials(f)
		if !needed {
			continue
		}
		wider := s.wire
		wider.Include = append(slices.Clip(wider.Include), sent)
		if _, err := wider.Compile(); err == nil {
			s.wire = wider
		}
	}
}

// tellsRecordsApart reports whether f has fields that differ between the records
// of one connection.
func tellsRecordsApart(f flow.Filter) bool {
	return len(f.Verdicts)+len(f.Reasons)+len(f.Policies)+len(f.Kinds)+len(f.Nodes)+len(f.Directions)+
		len(f.Failures) > 0
}

// splitsConnections reports whether f may match only some of a connection's records.
func splitsConnections(f flow.Filter) bool {
	isJoinable := func(k flow.Kind) bool { return joinable(&flow.Record{Kind: k}) }
	return tellsRecordsApart(f) && (len(f.Kinds) == 0 || slices.ContainsFunc(f.Kinds, isJoinable))
}

// group sorts records by connection, and returns the selected requests and DNS
// queries.
func (s *selection) group(records []*flow.Record, denials map[recordID]denial) (groups []*group, others []Item) {
	byKey := map[key]*group{}
	for _, r := range records {
		if !joinable(r) {
			if selected := s.selectedRecord(r, denials); selected != nil {
				others = append(others, Item{Record: selected})
			}
			continue
		}
		k := keyOf(r)
		if byKey[k] == nil {
			byKey[k] = &group{key: k}
			groups = append(groups, byKey[k])
		}
		byKey[k].matched = append(byKey[k].matched, r)
	}
	return groups, others
}

// selectedRecord returns a request or DNS query as it is shown, or nil.
func (s *selection) selectedRecord(r *flow.Record, denials map[recordID]denial) *flow.Record {
	var included bool
	switch d, paired := denials[idOf(r)]; {
	case len(s.states) > 0:
		return nil
	case !paired:
		included = s.includes(*r, true)
	case !isSentDenial(r) && s.fetched.Match(d.sent):
		return nil // It is shown with that record.
	default:
		r = d.joined(d.received)
		included = s.included.Match(r) || s.included.Match(d.joined(d.sent))
	}
	if !included || !s.allowed.Match(r) {
		return nil
	}
	return r
}

// includes applies Include. If no record of the client's end is left, a denial matches
// each Service of its destination.
func (s *selection) includes(r flow.Record, withoutClient bool) bool {
	if s.included.Match(&r) {
		return true
	}
	return withoutClient && slices.ContainsFunc(r.PossibleServices(), func(possible *flow.Service) bool {
		r.Service = possible
		return s.included.Match(&r)
	})
}

// takeApart removes the records that [Query.Apart] describes, and returns each as
// a joined group. A socket or a proxy has made them, so there is no other end.
func (s *selection) takeApart(records []*flow.Record) (rest []*flow.Record, apart []*group) {
	for _, r := range records {
		if !s.apart || !joinable(r) || r.Verdict != flow.Dropped || r.Source.Port != 0 ||
			(r.Protocol != "TCP" && r.Protocol != "UDP") {
			rest = append(rest, r)
			continue
		}
		g := &group{key: keyOf(r), matched: []*flow.Record{r}}
		g.join(nil, nil)
		apart = append(apart, g)
	}
	return rest, apart
}

// selected returns the group's connections that the query selects.
func (s *selection) selected(g *group) (found []*Connection) {
	for _, c := range g.connections {
		// A SYN without a reply is no failure of its own if the destination denied
		// it, or replied later.
		explained := c.Failure() != outcome.FailureUnanswered
		includes := func(r *flow.Record) bool {
			if !c.spans(r.Time) {
				return false
			}
			whole := *r
			whole.Overdue = explained
			whole.Service = c.Service
			if c.State == flow.StateDropped && r.Verdict != flow.Dropped {
				whole.Verdict = "" // forwarded by one end is not forwarded
			}
			return s.includes(whole, c.Egress == nil)
		}
		outcome := *c.Outcome()
		outcome.Service = c.Service
		outcome.Policies = c.Policies
		outcome.Overdue = explained
		if (len(s.states) == 0 || slices.Contains(s.states, c.State)) && slices.ContainsFunc(g.matched, includes) && s.allowed.Match(&outcome) {
			found = append(found, c)
		}
	}
	return found
}

// spans tells a connection's records from those of others that reuse its ports.
// The margin is for a verdict that is recorded after the last event.
func (c *Connection) spans(t time.Time) bool {
	return !t.Before(c.Time) && !t.After(c.Latest().Add(10*time.Millisecond))
}
