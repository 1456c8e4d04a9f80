// Package flowjoin reads flows with both ends of each connection joined.
//
// [flow.Join] needs all of a connection's records, but a filter or a limit may
// select only one end's. So this package first runs the query, and then looks up
// the other records of the connections that it has found.
//
// This package is not a stable API.
package flowjoin

import (
	"context"
	"fmt"
	"slices"
	"time"

	"causeway/lb/outcome"
	"causeway/observe/flow"
)

// Query selects connections, requests and DNS queries. Last counts those, not
// records, and First is not supported.
//
// A connection is included if one of its records matches, taken with the
// connection's Service. It is excluded if the record that decided its outcome does.
type Query struct {
	flow.Query
	// States, if set, selects only connections, in one of these states.
	States []flow.State
	// Apart makes each TCP or UDP drop without a source port its own connection, for
	// callers that count attempts. Otherwise a client's repeated ones are one, as
	// they cannot be told apart. It does not apply to followed records.
	Apart bool
}

// Item is a connection, the record of a request or DNS query, or a notice.
type Item struct {
	flow.Item
	Connection *Connection `json:"connection,omitempty"`
}

// Services returns the Service that the client has dialed or failed to resolve. For a
// denial that only the backend's node has a record of, it returns the possible ones.
func (item Item) Services() []*flow.Service {
	r := item.nearestToClient()
	if name, ok := r.Unresolved(); ok {
		return []*flow.Service{{Name: name}}
	}

	dialed := r.Service
	if c := item.Connection; c != nil {
		dialed = c.Service
		if c.Egress == nil && c.Drop != nil {
			r = c.Drop
		}
	}
	if dialed != nil {
		return []*flow.Service{dialed}
	}
	return r.PossibleServices()
}

func (item Item) time() time.Time {
	if item.Connection != nil {
		return item.Connection.Time
	}
	return item.Record.Time
}

// Connection is a joined connection.
type Connection struct {
	flow.Connection
	// Drops counts its records with the verdict dropped.
	Drops int `json:"drops,omitempty"`
	// Audited means that a policy in audit mode denies it.
	Audited bool `json:"audited,omitempty"`
	// Update means that a followed query has already yielded the connection, and
	// that it has since changed its state, been dropped again or ended.
	Update bool `json:"update,omitempty"`
}

// Outcome returns the drop if it decided the state, or else the source's latest
// record, or else the destination's.
func (c *Connection) Outcome() *flow.Record {
	switch {
	case c.State == flow.StateDropped:
		return c.Drop
	case c.Egress != nil:
		return c.Egress
	}
	return c.Ingress
}

// Latest returns the time of the latest record.
func (c *Connection) Latest() time.Time {
	latest := c.Time
	for _, r := range []*flow.Record{c.Egress, c.Ingress, c.Drop} {
		if r != nil && r.Time.After(latest) {
			latest = r.Time
		}
	}
	return latest
}

// Decided returns when the connection failed, or else the time of its latest record.
// That of a failed one may come over a minute later, when the node forgets it.
func (c *Connection) Decided() time.Time {
	switch failure := c.Failure(); {
	case (failure == outcome.FailureUnanswered || failure == outcome.FailureRefused) && c.Latest().Sub(c.Time) > overdueWithin:
		return c.Time.Add(overdueWithin)
	case failure != "" && c.State == flow.StateDropped:
		return c.Drop.Time
	}
	return c.Latest()
}

// Remnant reports whether only the end of an unanswered connection is recorded, as
// after an agent's restart. It failed at an unknown, earlier time.
func (c *Connection) Remnant() bool {
	r := c.Outcome()
	return c.Failure() == outcome.FailureUnanswered && r.Event == flow.Closed && r.Time.Sub(c.Time) < settleTime &&
		!slices.ContainsFunc([]*flow.Record{c.Egress, c.Ingress}, func(r *flow.Record) bool {
			return r != nil && !r.Overdue
		})
}

// Ended reports whether the connection was closed or reset.
func (c *Connection) Ended() bool {
	const fin = 0x01
	r := c.Outcome()
	return r.Event == flow.Closed || r.Event == flow.Reset || (r.Flags|r.ReplyFlags)&rst != 0 || r.Flags&r.ReplyFlags&fin != 0
}

const syn, rst = 0x02, 0x04

// Refused reports whether the destination reset the connection instead of
// accepting it.
func (c *Connection) Refused() bool {
	r := c.Outcome()
	return r.Flags&syn != 0 && r.ReplyFlags&(syn|rst) == rst
}

const (
	// settleTime is how long the two ends' records may take to be collected.
	settleTime = time.Second
	// overdueWithin is how soon a node reports an unanswered SYN.
	overdueWithin = 4 * time.Second
	// maxRecords bounds the records that one query holds in memory.
	maxRecords = 100_000
	// recordsPerConnection is the usual most: a verdict and three events at each end.
	recordsPerConnection = 8
)

// Observe is like [flow.Observer.Observe]. A followed connection is yielded a
// second or two after it opened, and again as an update.
func Observe(ctx context.Context, o flow.Observer, q Query, yield func(Item) error) error {
	if q.First > 0 {
		return fmt.Errorf("%w: joined connections cannot be limited to the first", flow.ErrInvalid)
	}
	s, err := newSelection(q)
	if err != nil {
		return err
	}
	r := &reader{observer: o, selection: s, yield: yield}
	if q.Follow {
		return r.follow(ctx)
	}
	found, notices, err := r.history(ctx)
	if err != nil {
		return err
	}
	return r.yieldAll(append(notices, found...))
}

type reader struct {
	observer flow.Observer
	*selection
	yield func(Item) error
}

func (r *reader) yieldAll(items []Item) error {
	for _, item := range items {
		if err := r.yield(item); err != nil {
			return err
		}
	}
	return nil
}

// history returns the buffered items. It reads more records until they make up
// Last items, or there are no more.
func (r *reader) history(ctx context.Context) (found, notices []Item, err error) {
	q := r.wire
	want := int(min(r.wire.Last, maxRecords))
	q.Follow = false
	for q.Last = uint64(want) * recordsPerConnection; ; q.Last *= recordsPerConnection {
		q.Last = min(q.Last, maxRecords)
		var records []*flow.Record
		if records, notices, err = r.read(ctx, q); err != nil {
			return nil, nil, err
		}
		if found, err = r.settled(ctx, records); err != nil {
			return nil, nil, err
		}
		if want == 0 || len(found) >= want || uint64(len(records)) < q.Last || q.Last == maxRecords {
			break
		}
	}
	if want > 0 {
		slices.SortStableFunc(found, func(a, b Item) int { return a.Latest().Compare(b.Latest()) })
		found = found[max(0, len(found)-want):]
	}
	sortByTime(found)
	return found, notices, nil
}

// Latest returns the time of the item's latest record. It must not be a notice.
func (item Item) Latest() time.Time {
	if item.Connection != nil {
		return item.Connection.Latest()
	}
	return item.Record.Time
}

func sortByTime(items []Item) {
	slices.SortStableFunc(items, func(a, b Item) int { return a.time().Compare(b.time()) })
}

// read returns the latest maxRecords of a query, and its notices.
func (r *reader) read(ctx context.Context, q flow.Query) (records []*flow.Record, notices []Item, err error) {
	omitted := map[string]uint64{}
	err = r.observer.Observe(ctx, q, func(item flow.Item) error {
		if item.Record == nil {
			notices = append(notices, Item{Item: item})
			return nil
		}
		records = append(records, item.Record)
		if len(records) > maxRecords {
			omitted[records[0].Node]++
			records[0], records = nil, records[1:]
		}
		return nil
	})
	for node, count := range omitted {
		notices = append(notices, Item{Lost: &flow.Lost{Node: node, Count: count, Where: flow.InReader}})
	}
	return records, notices, err
}

// settled joins records that have just been read. If one end seems to be
// missing, it waits for that end's records and looks again. This does not
// compare timestamps, because the reader's clock may be wrong.
func (r *reader) settled(ctx context.Context, records []*flow.Record) ([]Item, error) {
	ready := time.After(settleTime)
	records, apart := r.takeApart(records)
	denials, err := r.lookUpDenials(ctx, records)
	if err != nil {
		return nil, err
	}
	groups, found := r.group(records, denials)
	var doubtful []*group
	if err := r.lookUp(ctx, groups); err != nil {
		return nil, err
	}
	for _, g := range groups {
		if slices.ContainsFunc(g.connections, func(c *Connection) bool {
			return c.State == flow.StateNeverArrived || c.State == flow.StateReplyLost ||
				(c.State == flow.StateArrived && c.Protocol == "TCP" && c.Egress != nil)
		}) {
			doubtful = append(doubtful, g)
		}
	}
	if len(doubtful) > 0 {
		select {
		case <-ready:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if err := r.lookUp(ctx, doubtful); err != nil {
			return nil, err
		}
	}
	for _, g := range append(groups, apart...) {
		for _, c := range r.selected(g) {
			found = append(found, Item{Connection: c})
		}
	}
	return found, nil
}
