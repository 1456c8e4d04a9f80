package flows

import (
	"net/netip"
	"slices"
	"time"

	"causeway/flow"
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
	// services has nil for a client that dialed the backend itself.
	services cache[redirectKey, *flow.Service]
	waiting  []*flow.Record
}

type redirectKey struct {
	client  netip.Addr
	backend netip.AddrPort
}

func redirectOf(r *flow.Record) redirectKey {
	return redirectKey{r.Source.IP, netip.AddrPortFrom(r.Destination.IP, r.Destination.Port)}
}

// learn takes the record of a redirected connection.
func (rs *redirects) learn(r *flow.Record) { rs.services.put(redirectOf(r), r.Service) }

// add completes a proxy's record and appends it to batch, or delays it.
func (rs *redirects) add(batch []*flow.Record, r *flow.Record) []*flow.Record {
	if rs.complete(r) || len(rs.waiting) >= maxWaiting {
		return append(batch, r)
	}
	rs.waiting = append(rs.waiting, r)
	return batch
}

func (rs *redirects) complete(r *flow.Record) (known bool) {
	r.Service, known = rs.services.get(redirectOf(r))
	return known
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
