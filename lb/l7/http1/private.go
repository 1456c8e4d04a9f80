package http1

import (
	"crypto/tls"
	"slices"
	"sync"
	"time"

	"causeway/lb/l7/balance"
	"causeway/lb/l7/exchange"
)

// privateConns holds a pinned client's backend connections between its
// requests. Only an HTTP/2 client needs more than one.
type privateConns struct {
	mu    sync.Mutex
	idle  []*upstream
	first *upstream // preferred, because it has the login
	ended bool
}

func newPrivateConns() exchange.PrivateConns { return new(privateConns) }

func (p *privateConns) End() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, u := range p.idle {
		u.close()
	}
	p.idle, p.first, p.ended = nil, nil, true
}

// take returns an idle connection, or nil.
func (p *privateConns) take(cfg *tls.Config) *upstream {
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(p.idle) > 0 {
		i := max(slices.Index(p.idle, p.first), 0)
		u := p.idle[i]
		p.idle = slices.Delete(p.idle, i, i+1)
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
	if p.first == nil {
		p.first = u
	}
	p.idle = append(p.idle, u)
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
func (d *dialer) acquire(e *balance.Endpoint, pin *exchange.Pin, fresh bool, until time.Time) (*upstream, error) {
	if pin == nil {
		return d.connect(e, fresh, until)
	}
	own := exchange.PinnedConns[*privateConns](pin, e, d.client.Who().Identity, newPrivateConns)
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
