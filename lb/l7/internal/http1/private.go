package http1

import (
	"crypto/tls"
	"slices"
	"sync"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
)

// privateConns holds a pinned client's backend connections between its
// requests. Only an HTTP/2 client needs more than one.
type privateConns struct {
	mu    sync.Mutex
	idle  []*upstream // sorted by rank
	count int         // of the connections that have a rank
	ended bool
}

func newPrivateConns() exchange.PrivateConns { return new(privateConns) }

func (p *privateConns) End() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, u := range p.idle {
		u.close()
	}
	p.idle = nil
	p.ended = true
}

// take returns the oldest idle connection, or nil. Consecutive requests thus use
// the same one, which has their login.
func (p *privateConns) take(cfg *tls.Config) *upstream {
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(p.idle) > 0 {
		u := p.idle[0]
		p.idle = slices.Delete(p.idle, 0, 1)
		if u.key.tls == cfg {
			return u
		}
		u.close()
	}
	return nil
}

func (p *privateConns) put(u *upstream) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ended {
		u.close()
		return
	}
	if u.rank == 0 {
		p.count++
		u.rank = p.count
	}
	i, _ := slices.BinarySearchFunc(p.idle, u, func(a, b *upstream) int { return a.rank - b.rank })
	p.idle = slices.Insert(p.idle, i, u)
}

// pin keeps a client on one backend from its first connection-bound credentials
// on. Its later requests may carry no credentials at all.
func (x *transfer) pin() {
	client := x.c.client
	if x.req.bindsConnection && client.Pin() == nil {
		client.Idle = new(exchange.Pin)
	}
	if pin := client.Pin(); pin != nil {
		pin.Prefer(&x.query, x.record.Port)
	}
}

// acquire is like connect, but gives a pinned client a private connection.
func (d *dialer) acquire(
	e *balance.Endpoint, pin *exchange.Pin, fresh bool, until time.Time,
) (*upstream, error) {
	if pin == nil {
		return d.connect(e, fresh, until)
	}

	own := exchange.PinnedConns[*privateConns](pin, e, d.client.Toward(e.Port()).Tag(), newPrivateConns)
	if u := own.take(d.tls); u != nil {
		return u, nil
	}

	u, err := d.connect(e, fresh, until)
	if err == nil {
		u.leavePool()
		u.owner = own
	}
	return u, err
}
