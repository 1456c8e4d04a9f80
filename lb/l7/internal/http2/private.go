package http2

import (
	"net/netip"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
)

// pin keeps a client that has used NTLM or Negotiate on one backend. These
// schemes authenticate the connection, so it must not be shared from then on.
func (s *stream) pin() {
	c := s.c
	if s.req.private && c.pin.Load() == nil {
		c.pin.CompareAndSwap(nil, new(exchange.Pin))
	}
	pin := c.pin.Load()
	s.req.private = pin != nil
	if s.req.private {
		pin.Prefer(&s.query, s.record.Port)
	}
}

// poolFor returns the connections to e that the stream may use.
func (s *stream) poolFor(e *balance.Endpoint) *pool {
	pod := s.c.x.Toward(e.Port())
	env := s.c.env
	cfg := s.plan().BackendTLS()
	if !s.req.private {
		if s.c.x.Server == nil {
			// Many clients use the pool, so it must not depend on the first one's
			// share of the proxy's sockets.
			pod.Address = netip.Addr{}
		}
		return poolOf(e, pod, env, cfg)
	}

	for pin := s.c.pin.Load(); ; pin.End() {
		p := exchange.PinnedConns[*pool](pin, e, pod.Tag(), func() exchange.PrivateConns {
			return &pool{e: e, pod: pod, env: env, tls: cfg, private: true}
		})
		if p.tls == cfg {
			return p
		}
	}
}

// End makes the sweeper retire the connections of a private pool.
func (p *pool) End() { p.abandoned.Store(true) }
