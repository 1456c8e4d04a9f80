package http1

import (
	"bytes"
	"context"
	"crypto/tls"
	"slices"
	"strconv"
	"sync"
	"time"

	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/silence"
)

// upstream is a connection to a backend.
type upstream struct {
	link
	pool        *pool         // nil once it belongs to one client
	owner       *privateConns // set if that client is pinned
	rank        int           // its age among the owner's connections; 1 is the oldest
	key         poolKey
	idleSince   time.Time     // when it became idle
	idleTimeout time.Duration // idle timeout learned from the backend; 0 if unknown
	reused      bool          // it has served a request before
	step        func(uintptr) bool
	acks        *silence.Conn

	// The current request.
	x           *transfer
	phase       phase
	request     []byte
	sent        int
	err         error
	clientState peerState // the client's state; under conn.mu while this is conn.up
}

// pool holds an endpoint's connections. It reuses the most recently idle one
// first, so that surplus connections expire.
type pool struct {
	mu          sync.Mutex
	idle        map[poolKey][]*upstream
	idleCount   int // total idle connections
	open        int
	waiting     []chan *upstream // each receives a connection, or nil to open one
	reaping     bool
	idleTimeout time.Duration // learned idle timeout of the backend; 0 if unknown
}

func newPool() any { return &pool{idle: map[poolKey][]*upstream{}} }

func poolOf(e *balance.Endpoint) *pool { return e.Keep(balance.KeepHTTP1, newPool).(*pool) }

// poolKey holds the properties that requests must share to reuse a connection.
type poolKey struct {
	identity uint32
	tls      *tls.Config
}

// dialer gets backend connections for one request.
type dialer struct {
	ctx    context.Context
	env    *exchange.Env
	client *exchange.Client
	tls    *tls.Config
}

func (d *dialer) key(e *balance.Endpoint) poolKey {
	return poolKey{d.client.Toward(e.Port()).Tag(), d.tls}
}

// within returns a context that ends at until, unless that is zero.
func (d *dialer) within(until time.Time) (context.Context, context.CancelFunc) {
	if until.IsZero() {
		return d.ctx, func() {}
	}
	return context.WithDeadline(d.ctx, until)
}

// connect returns a pooled connection to an endpoint, or a new one if there is
// none or fresh is set. until limits the wait unless it is zero.
func (d *dialer) connect(e *balance.Endpoint, fresh bool, until time.Time) (*upstream, error) {
	p := poolOf(e)
	key := d.key(e)
	options := &e.Port().Route().Options

	p.mu.Lock()
	var u *upstream
	if !fresh {
		u = p.takeIdle(key)
	}

	if u != nil {
		p.mu.Unlock()
		if u.expired() {
			u.conn.Close()
			return d.dial(p, e, until) // Reuse its slot.
		}
		return u, nil
	}

	switch {
	case options.MaxConnections <= 0 || p.open < options.MaxConnections:
		p.open++
	case p.idleCount > 0:
		p.evict() // Reuse its slot.
	case len(p.waiting) >= options.MaxPending:
		p.mu.Unlock()
		return nil, exchange.ErrOverflow
	default:
		ready := make(chan *upstream, 1)
		p.waiting = append(p.waiting, ready)
		p.mu.Unlock()
		u, err := d.wait(e, ready, until)
		if u != nil || err != nil {
			return u, err
		}
		return d.dial(p, e, until)
	}
	p.mu.Unlock()
	return d.dial(p, e, until)
}

// takeIdle returns the connection that became idle last, or nil. p.mu is held.
func (p *pool) takeIdle(key poolKey) *upstream {
	list := p.idle[key]
	if len(list) == 0 {
		return nil
	}
	u := list[len(list)-1]
	list[len(list)-1] = nil
	p.idle[key] = list[:len(list)-1]
	p.idleCount--
	return u
}

// expired reports whether the backend may be about to close an idle connection.
func (u *upstream) expired() bool {
	return u.idleTimeout > 0 && time.Since(u.idleSince) >= u.idleTimeout
}

// wait waits for a connection, or returns nil when the caller may open one.
func (d *dialer) wait(
	e *balance.Endpoint, ready chan *upstream, until time.Time,
) (*upstream, error) {
	p := poolOf(e)
	ctx, cancel := d.within(until)
	defer cancel()
	select {
	case u := <-ready:
		// A connection with another identity or other TLS settings gives only its slot.
		if u != nil && u.key != d.key(e) {
			u.conn.Close()
			u = nil
		}
		return u, nil
	case <-ctx.Done():
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if i := slices.Index(p.waiting, ready); i >= 0 {
		p.waiting = slices.Delete(p.waiting, i, i+1)
		return nil, exchange.ErrOverflow
	}

	// The wait was served just as it ended, so the slot must be passed on.
	if u := <-ready; u != nil {
		u.conn.Close()
	}
	p.releaseSlot()
	return nil, exchange.ErrOverflow
}

func (d *dialer) dial(p *pool, e *balance.Endpoint, until time.Time) (*upstream, error) {
	if d.tls == nil { // A handshake has a timeout of its own.
		until = sooner(until, after(time.Now(), lb.ConnectTimeout(d.env.Limits.ConnectTimeout, e.RTT())))
	}

	ctx, cancel := d.within(until)
	defer cancel()
	pod := d.client.Toward(e.Port())
	socket, err := d.env.Connect(ctx, e, pod, d.tls)
	if err != nil {
		p.mu.Lock()
		p.releaseSlot()
		p.mu.Unlock()
		return nil, err
	}

	u := &upstream{link: newLink(socket), pool: p, key: poolKey{pod.Tag(), d.tls}}
	u.step = u.readable
	u.acks = d.env.Silence.Follow(socket, balance.Path{Endpoint: e, Identity: pod.Identity})
	return u, nil
}

// releaseSlot gives a closed connection's slot to the first waiter. p.mu is held.
func (p *pool) releaseSlot() {
	if len(p.waiting) == 0 {
		p.open--
		return
	}
	ready := p.waiting[0]
	p.waiting = slices.Delete(p.waiting, 0, 1)
	ready <- nil
}

// evict closes an idle connection, and leaves its slot to the caller. p.mu is held.
func (p *pool) evict() {
	for key, list := range p.idle {
		if len(list) > 0 {
			list[0].conn.Close()
			p.idle[key] = slices.Delete(list, 0, 1)
			p.idleCount--
			return
		}
	}
}

// close closes the connection and frees its slot.
func (u *upstream) close() {
	u.conn.Close()
	u.leavePool()
}

// leavePool frees the connection's slot. A connection that stays open lives no
// longer than its client's, so Limits.Connections bounds their number.
func (u *upstream) leavePool() {
	p := u.pool
	if p == nil {
		return
	}
	u.pool = nil
	p.mu.Lock()
	defer p.mu.Unlock()
	p.releaseSlot()
}

// returnToPool returns the connection to its pool.
func (u *upstream) returnToPool(e *balance.Endpoint, now time.Time, idle time.Duration) {
	if u.x.resp.keepAliveParams != nil {
		u.idleTimeout = u.x.resp.idleTimeout
	}

	u.x = nil
	u.request = nil
	u.err = nil
	u.reused = true
	u.idleSince = now
	select {
	case <-e.Removed():
		u.close()
		return
	default:
	}
	if u.owner != nil {
		u.owner.put(u)
		return
	}

	p := u.pool
	p.mu.Lock()
	defer p.mu.Unlock()

	// The request that has waited longest gets the connection.
	if len(p.waiting) > 0 {
		ready := p.waiting[0]
		p.waiting = slices.Delete(p.waiting, 0, 1)
		ready <- u
		return
	}

	if u.idleTimeout == 0 {
		u.idleTimeout = p.idleTimeout
	}

	p.idle[u.key] = append(p.idle[u.key], u)
	p.idleCount++
	if !p.reaping {
		p.reaping = true
		go p.reapIdle(e, idle)
	}
}

// reapInterval is the interval between checks of idle connections.
const reapInterval = time.Second

// reapIdle closes idle connections that have expired or that the backend has closed,
// and all of them if the backend is removed. It returns when none is left.
func (p *pool) reapIdle(e *balance.Endpoint, idle time.Duration) {
	tick := time.NewTicker(reapInterval)
	defer tick.Stop()
	for {
		removed := false
		var now time.Time
		select {
		case <-e.Removed():
			removed = true
		case now = <-tick.C:
		}

		p.mu.Lock()
		for key, list := range p.idle {
			list = slices.DeleteFunc(list, func(u *upstream) bool {
				age := now.Sub(u.idleSince)
				expired := (idle > 0 && age >= idle) || (u.idleTimeout != 0 && age >= u.idleTimeout)
				if !removed && !expired {
					if !u.closedByPeer() {
						return false
					}
					p.learnIdleTimeout(age)
				}
				u.conn.Close()
				p.idleCount--
				p.releaseSlot()
				return true
			})
			if len(list) == 0 {
				delete(p.idle, key)
			} else {
				p.idle[key] = list
			}
		}

		if p.idleCount == 0 {
			p.reaping = false
			p.mu.Unlock()
			return
		}
		p.mu.Unlock()
	}
}

// idleMargin is how much earlier than its backend the proxy closes an idle
// connection. A request that races with the backend's close is lost, unless it
// can be retried. .NET's HttpClient and Node.js use the same margin.
const idleMargin = time.Second

// idleTime returns the idle timeout for a Keep-Alive value such as "timeout=5,
// max=100".
func idleTime(keepAlive []byte) time.Duration {
	for len(keepAlive) > 0 {
		parameter, rest, _ := bytes.Cut(keepAlive, []byte{','})
		keepAlive = rest
		name, value, _ := bytes.Cut(parameter, []byte{'='})
		if !equalFold(bytes.TrimSpace(name), "timeout") {
			continue
		}
		seconds, err := strconv.ParseUint(string(bytes.Trim(value, " \t\"")), 10, 24)
		if err != nil {
			return 0
		}
		return max(time.Duration(seconds)*time.Second-idleMargin, time.Nanosecond)
	}
	return 0
}

// learnIdleTimeout learns the idle timeout of a backend that does not announce one,
// from a connection that it closed after age. It uses half of age, because the
// close was noticed late. p.mu is held.
func (p *pool) learnIdleTimeout(age time.Duration) {
	// A much shorter age than any server's default suggests a restart instead.
	if age >= 2*time.Second && (p.idleTimeout == 0 || age/2 < p.idleTimeout) {
		p.idleTimeout = age / 2
	}
}

// closedByPeer reports whether the backend has closed an idle connection or sent
// unsolicited data.
func (u *upstream) closedByPeer() bool {
	if u.Raw == nil {
		return false
	}
	gone := true
	u.Raw.Control(func(fd uintptr) { gone = !u.isIdle(fd) })
	return gone
}
