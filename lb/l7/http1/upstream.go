package http1

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"slices"
	"strconv"
	"sync"
	"time"

	"causeway/lb/l7/balance"
	"causeway/lb/l7/exchange"
)

// ErrOverflow means that a backend's connections and its queue are at their limits.
var ErrOverflow = errors.New("overflow")

// upstream is a connection to a backend.
type upstream struct {
	link
	pool  *pool    // nil once it belongs to one client
	owner *private // set if that client is pinned
	key   poolKey
	since time.Time     // it is idle
	idle  time.Duration // how long it may be, by what is known of the backend; 0: nothing is
	used  bool          // it has answered a request before
	step  func(uintptr) bool

	// Of the request under way:
	x       *transfer
	phase   phase
	request []byte
	sent    int
	err     error
	left    departure // of its client; under conn.mu as long as conn.up is this
}

// pool has an endpoint's connections. The latest one that became idle is used first, so that no more are kept than are needed.
type pool struct {
	mu      sync.Mutex
	idle    map[poolKey][]*upstream
	spare   int // idle ones in all
	open    int
	waiting []chan *upstream // each gets a connection, or nil: it may open one
	minded  bool
	closes  time.Duration // after which the backend was seen to close an idle connection; 0: never
}

func newPool() any { return &pool{idle: map[poolKey][]*upstream{}} }

func poolOf(e *balance.Endpoint) *pool { return e.Keep(balance.KeepHTTP1, newPool).(*pool) }

// poolKey is what requests must have in common to share a connection.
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

func (d *dialer) key() poolKey { return poolKey{d.client.Who().Identity, d.tls} }

// within returns a context that ends at until, unless that is zero.
func (d *dialer) within(until time.Time) (context.Context, context.CancelFunc) {
	if until.IsZero() {
		return d.ctx, func() {}
	}
	return context.WithDeadline(d.ctx, until)
}

// connect returns a connection to an endpoint: a kept one, unless a fresh one is asked for, or a new one. Until bounds the wait; zero: nothing does.
func (d *dialer) connect(e *balance.Endpoint, fresh bool, until time.Time) (*upstream, error) {
	p, key := poolOf(e), d.key()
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
			return d.dial(p, e, until) // Its place is taken.
		}
		return u, nil
	}
	switch {
	case options.MaxConnections <= 0 || p.open < options.MaxConnections:
		p.open++
	case p.spare > 0:
		p.evict() // Its place is taken.
	case len(p.waiting) >= options.MaxPending:
		p.mu.Unlock()
		return nil, ErrOverflow
	default:
		turn := make(chan *upstream, 1)
		p.waiting = append(p.waiting, turn)
		p.mu.Unlock()
		u, err := d.wait(p, turn, until)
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
	p.spare--
	return u
}

// expired reports whether the backend may be about to close an idle connection.
func (u *upstream) expired() bool { return u.idle > 0 && time.Since(u.since) >= u.idle }

// wait for one's turn.
func (d *dialer) wait(p *pool, turn chan *upstream, until time.Time) (*upstream, error) {
	ctx, cancel := d.within(until)
	defer cancel()
	select {
	case u := <-turn:
		if u != nil && u.key != d.key() {
			u.conn.Close()
			u = nil
		}
		return u, nil
	case <-ctx.Done():
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if i := slices.Index(p.waiting, turn); i >= 0 {
		p.waiting = slices.Delete(p.waiting, i, i+1)
		return nil, ErrOverflow
	}
	if u := <-turn; u != nil {
		u.conn.Close()
	}
	p.passOn()
	return nil, ErrOverflow
}

func (d *dialer) dial(p *pool, e *balance.Endpoint, until time.Time) (*upstream, error) {
	if d.tls == nil { // A handshake has a timeout of its own.
		until = sooner(until, after(time.Now(), d.env.Limits.ConnectTimeout))
	}
	ctx, cancel := d.within(until)
	defer cancel()
	who := d.client.Who()
	socket, err := d.env.Connect(ctx, e, who, d.tls)
	if err != nil {
		p.mu.Lock()
		p.passOn()
		p.mu.Unlock()
		return nil, err
	}
	u := &upstream{link: newLink(socket), pool: p, key: poolKey{who.Identity, d.tls}}
	u.step = u.readable
	return u, nil
}

// passOn gives the place of a connection that is no more to the first that waits. p.mu is held.
func (p *pool) passOn() {
	if len(p.waiting) == 0 {
		p.open--
		return
	}
	turn := p.waiting[0]
	p.waiting = slices.Delete(p.waiting, 0, 1)
	turn <- nil
}

// evict closes an idle connection. p.mu is held, and its place is the caller's.
func (p *pool) evict() {
	for key, list := range p.idle {
		if len(list) > 0 {
			list[0].conn.Close()
			p.idle[key] = slices.Delete(list, 0, 1)
			p.spare--
			return
		}
	}
}

// close the connection for good.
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
	p.passOn()
}

// keep the connection for the next request.
func (u *upstream) keep(e *balance.Endpoint, now time.Time, idle time.Duration) {
	if u.x.ans.idle != nil {
		u.idle = u.x.keepFor
	}
	u.x, u.request, u.err = nil, nil, nil
	u.used, u.since = true, now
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
	if len(p.waiting) > 0 {
		turn := p.waiting[0]
		p.waiting = slices.Delete(p.waiting, 0, 1)
		turn <- u
		return
	}
	if u.idle == 0 {
		u.idle = p.closes
	}
	p.idle[u.key] = append(p.idle[u.key], u)
	p.spare++
	if !p.minded {
		p.minded = true
		go p.mind(e, idle)
	}
}

// mindEvery is how often idle connections are looked at.
const mindEvery = time.Second

// mind closes connections that were idle for too long or that the backend has closed, and all when it is removed. It ends when none is left.
func (p *pool) mind(e *balance.Endpoint, idle time.Duration) {
	tick := time.NewTicker(mindEvery)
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
				age := now.Sub(u.since)
				if !removed && (idle <= 0 || age < idle) && (u.idle == 0 || age < u.idle) {
					if !u.gone() {
						return false
					}
					p.closedAfter(age)
				}
				u.conn.Close()
				p.spare--
				p.passOn()
				return true
			})
			if len(list) == 0 {
				delete(p.idle, key)
			} else {
				p.idle[key] = list
			}
		}
		if p.spare == 0 {
			p.minded = false
			p.mu.Unlock()
			return
		}
		p.mu.Unlock()
	}
}

// idleMargin is how much sooner than its backend the proxy closes an idle
// connection. A request that meets the backend's end on its way is lost, unless it
// may be repeated. .NET's HttpClient and node's have the same.
const idleMargin = time.Second

// idleTime is how long a connection may be idle whose backend says "timeout=5, max=100".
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

// closedAfter learns from backends that do not say how long they keep a connection:
// one was closed that was idle for age. Half of that is used, as it was noticed late.
// p.mu is held.
func (p *pool) closedAfter(age time.Duration) {
	// Much sooner than any server's default, it was rather started anew.
	if age >= 2*time.Second && (p.closes == 0 || age/2 < p.closes) {
		p.closes = age / 2
	}
}

// gone: the backend has closed an idle connection, or says what nobody has asked for.
func (u *upstream) gone() bool {
	if u.Raw == nil {
		return false
	}
	gone := true
	u.Raw.Control(func(fd uintptr) { gone = !u.quiet(fd) })
	return gone
}
