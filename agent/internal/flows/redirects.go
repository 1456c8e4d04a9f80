package flows

import (
	"net/netip"
	"slices"
	"time"

	"causeway/observe/flow"
)

const (
	// redirectWait is how long a proxy's record waits for the datapath's event.
	redirectWait = 250 * time.Millisecond
	maxWaiting   = 1024
)

// redirects finds the Service for the requests of connections that an egress
// policy redirected to the proxy. The proxy sees only the backend. The datapath
// knows the address that the client dialed, but its event may arrive later.
type redirects struct {
	dials cache[redirectKey, dials]
	// read is the time of the datapath's latest event. The connections of earlier
	// requests are known.
	read    time.Time
	waiting []*flow.Record
}

// dials holds the last two Services through which a client reached a backend.
// Nil means that it dialed the backend itself.
type dials struct {
	previous, current *flow.Service
	since             time.Time
}

type redirectKey struct {
	client  netip.Addr
	backend netip.AddrPort
}

func redirectOf(r *flow.Record) redirectKey {
	return redirectKey{r.Source.IP, netip.AddrPortFrom(r.Destination.IP, r.Destination.Port)}
}

// learn takes the record of a redirected connection.
func (rs *redirects) learn(r *flow.Record) {
	d, known := rs.dials.get(redirectOf(r))
	switch {
	case !known:
		rs.dials.put(redirectOf(r), dials{current: r.Service})
	case (d.current == nil) != (r.Service == nil), d.current != nil && *d.current != *r.Service:
		rs.dials.put(redirectOf(r), dials{d.current, r.Service, r.Time})
	}
}

// add completes a proxy's record and appends it to batch, or delays it.
func (rs *redirects) add(batch []*flow.Record, r *flow.Record) []*flow.Record {
	if rs.complete(r) || len(rs.waiting) >= maxWaiting {
		return append(batch, r)
	}
	rs.waiting = append(rs.waiting, r)
	return batch
}

// complete sets r's Service, and reports whether no later event can change it.
func (rs *redirects) complete(r *flow.Record) (final bool) {
	d, known := rs.dials.get(redirectOf(r))
	r.Service = d.current
	if r.Time.Before(d.since) {
		r.Service = d.previous
	}
	return known && !r.Time.After(rs.read)
}

// advance precedes the datapath's event of that time. It appends the delayed
// records that came before the event.
func (rs *redirects) advance(batch []*flow.Record, event time.Time) []*flow.Record {
	rs.read = event
	for len(rs.waiting) > 0 && rs.waiting[0].Time.Before(event) && rs.complete(rs.waiting[0]) {
		batch = append(batch, rs.waiting[0])
		rs.waiting = rs.waiting[1:]
	}
	return batch
}

// release appends the delayed records that are complete or overdue.
func (rs *redirects) release(batch []*flow.Record, now time.Time) []*flow.Record {
	rs.waiting = slices.DeleteFunc(rs.waiting, func(r *flow.Record) bool {
		due := rs.complete(r) || now.Sub(r.Time).Abs() >= redirectWait
		if due {
			batch = append(batch, r)
		}
		return due
	})
	return batch
}
