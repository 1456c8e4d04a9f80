package exchange

import (
	"sync"
	"time"

	"causeway/lb/l7/internal/balance"
)

// BindsConnection reports whether an Authorization or Proxy-Authorization value
// uses a scheme that authenticates the connection instead of the request. A
// proxy must not share such a connection between clients (RFC 4559, section 6).
func BindsConnection[T string | []byte](credentials T) bool {
	for _, scheme := range [...]string{"ntlm", "negotiate", "nego2", "kerberos", "credssp"} {
		// A prefix is enough: servers differ in what may follow the scheme.
		i := 0
		for i < len(scheme) && i < len(credentials) && credentials[i]|0x20 == scheme[i] {
			i++
		}
		if i == len(scheme) {
			return true
		}
	}
	return false
}

// PinnedWriteWait is how long a pinned client's response waits for the request's
// last write to return. Giving up closes the connection, and so ends the login.
const PinnedWriteWait = time.Second

// PrivateConns holds backend connections that only one client connection uses.
type PrivateConns interface {
	// End closes them once their requests have finished.
	End()
}

// Pin ties a client connection that has sent connection-bound credentials to one
// backend, and owns its private connections to that backend. The zero value has
// no backend yet. It is safe for concurrent use.
type Pin struct {
	mu       sync.Mutex
	endpoint *balance.Endpoint
	identity uint32
	// lastResort is set if the node was already marked dead when last used.
	lastResort bool
	conns      PrivateConns
}

// Pin returns the pin that an HTTP/1 client keeps in Idle, or nil.
func (c *Client) Pin() *Pin {
	p, _ := c.Idle.(*Pin)
	return p
}

// Prefer makes q select the pinned backend, unless that has been removed or its
// node has died. Policy still applies.
func (p *Pin) Prefer(q *balance.Query, port *balance.Port) {
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.endpoint
	if e == nil || e.Port() != port || (NodeDown(e) && !p.lastResort) {
		return
	}
	select {
	case <-e.Removed():
	default:
		q.Only = e
		q.Pinned = true
	}
}

// Conns pins the client to e and returns its private connections. If the backend
// or the client's identity has changed, it ends the old ones and calls create.
func (p *Pin) Conns(e *balance.Endpoint, identity uint32, create func() PrivateConns) PrivateConns {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.endpoint != e || p.identity != identity {
		p.end()
		p.endpoint, p.identity, p.conns = e, identity, create()
	}
	p.lastResort = NodeDown(e)
	return p.conns
}

// PinnedConns is [Pin.Conns] for connections of type T. It first ends those of
// another type, which remain after the backend's protocol has changed.
func PinnedConns[T PrivateConns](
	p *Pin, e *balance.Endpoint, identity uint32, create func() PrivateConns,
) T {
	for {
		if conns, ok := p.Conns(e, identity, create).(T); ok {
			return conns
		}
		p.End()
	}
}

// End closes the private connections. It may be called more than once.
func (p *Pin) End() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.end()
}

func (p *Pin) end() {
	if p.conns != nil {
		p.conns.End()
	}
	p.endpoint = nil
	p.conns = nil
}
