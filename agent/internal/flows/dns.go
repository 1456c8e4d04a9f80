package flows

import (
	"encoding/binary"
	"net/netip"
	"time"

	"causeway/datapath"
	"causeway/lb/routing/proxyrecord"
	"causeway/observe/flow"
)

const (
	// responseWait is how long resolvers wait by default (resolv.conf(5)).
	responseWait = 5 * time.Second
	maxQueries   = 4096
)

// queries pairs the DNS messages that the datapath copies for pods without DNS
// rules. A query is recorded with its response, or when that is overdue.
type queries struct {
	pending map[queryKey]*flow.Record
	parsed  proxyrecord.Record
}

type queryKey struct {
	client, server netip.AddrPort
	id             uint16
}

func (c *Collector) addDNS(e *datapath.FlowEvent) {
	q := &c.queries
	if !q.parsed.ParseDNS(e.DNS) || e.Response != (q.parsed.Status >= 0) {
		return
	}
	key := queryKey{e.Source, e.Destination, binary.BigEndian.Uint16(e.DNS)}
	switch r := q.pending[key]; {
	case e.Response && r != nil:
		delete(q.pending, key)
		r.Time = e.Time
		c.setDNS(r, &q.parsed)
		c.batch = append(c.batch, r)
	case e.Response || r != nil:
		// An unsolicited response must not name IPs, and a retransmission is the
		// same query.
	case len(q.pending) >= maxQueries:
		c.cfg.Store.Lose(flow.InKernel, 1)
	default:
		r = c.observed(e)
		c.nameClusterIP(r)
		r.Total = flow.Counts{}
		r.Added = flow.Counts{}
		c.setDNS(r, &q.parsed)
		if q.pending == nil {
			q.pending = map[queryKey]*flow.Record{}
		}
		q.pending[key] = r
	}
}

// expireQueries adds the queries without a response to the batch.
func (c *Collector) expireQueries(now time.Time) {
	for key, r := range c.queries.pending {
		if now.Sub(r.Time).Abs() >= responseWait {
			delete(c.queries.pending, key)
			r.Time = now
			c.batch = append(c.batch, r)
		}
	}
}
