package bridge

import "causeway/lb/l7/exchange"

// newPrivatePool returns the pool of one client that has logged in with NTLM or Negotiate. Its
// parallel HTTP/2 requests to an HTTP/1 backend use further connections, which do not share the
// login.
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
