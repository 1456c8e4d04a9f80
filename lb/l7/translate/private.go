package translate

import (
	"slices"

	"causeway/lb/l7/balance"
	"causeway/lb/l7/exchange"
)

// maxPrivate limits the private connections of one client connection. Only
// concurrent HTTP/2 requests to an HTTP/1 backend need more than one.
const maxPrivate = 256

// pinClient keeps a client on one backend from its first connection-bound
// credentials on. Its later requests may carry no credentials at all.
func (c *call) pinClient() {
	binds := func(name string) bool { return slices.ContainsFunc(c.r.Header[name], exchange.BindsConnection[string]) }
	if c.conn.pin.Load() == nil && (binds("Authorization") || binds("Proxy-Authorization")) {
		c.conn.pin.CompareAndSwap(nil, new(exchange.Pin))
	}
	if c.pin = c.conn.pin.Load(); c.pin != nil {
		c.pin.Prefer(&c.query, c.record.Port)
	}
}

// pool returns the connections to e that the call may use.
func (c *call) pool(e *balance.Endpoint) *pool {
	if c.pin == nil {
		return poolOf(e)
	}
	return exchange.PinnedConns[*pool](c.pin, e, c.client.Who().Identity, newPrivatePool)
}

func newPrivatePool() exchange.PrivateConns {
	p := newPool().(*pool)
	p.private = true
	return p
}

// End closes each connection of a private pool as soon as it is idle.
func (p *pool) End() {
	p.ended.Store(true)
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, b := range p.conns {
		b.idle.Reset(0)
	}
}

// releasePin leaves the pin with an idle client, and ends that of a closed one.
func (c *conn) releasePin(client *exchange.Client) {
	switch pin := c.pin.Load(); {
	case pin == nil:
	case c.parked:
		client.Idle = pin
	default:
		pin.End()
	}
}
