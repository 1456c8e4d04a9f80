package bridge

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/silence"
	"causeway/lb/l7/state"
)

const (
	// continueWait is how long a body waits for 100 Continue, which not all
	// backends send.
	continueWait = time.Second
	// responseWindow is the HTTP/2 receive window per response, in bytes. A slow
	// client makes the proxy buffer that much, and a distant backend can send
	// that much per RTT.
	responseWindow = 256 << 10
	// pingTimeout gives a backend that is merely busy time to answer a PING.
	pingTimeout = 30 * time.Second
	// grpcPingInterval exceeds the 5 minutes that gRPC servers demand between PINGs
	// on a quiet stream. They close the connection with too_many_pings otherwise.
	grpcPingInterval = 6 * time.Minute
)

// pool has the connections to an endpoint.
type pool struct {
	private bool        // it belongs to one pinned client connection
	ended   atomic.Bool // that client no longer uses it

	mu      sync.Mutex
	conns   []*backend
	open    int               // conns, plus those being dialed
	dialing map[connKind]bool // a connection is being opened
	waiting int               // requests waiting for a connection

	// freed is closed when a connection may have become free. Its lock is the innermost.
	freedMu sync.Mutex
	freed   chan struct{}
}

// connKind holds the properties that requests must share to reuse a connection.
type connKind struct {
	identity uint32
	protocol exchange.Protocol
	tls      *tls.Config
}

// backend is a connection to a backend.
type backend struct {
	*http.ClientConn
	connKind
	idle *time.Timer // closes it
	acks *silence.Conn
}

func newPool() any { return &pool{dialing: map[connKind]bool{}, freed: make(chan struct{})} }

func poolOf(e *balance.Endpoint) *pool {
	return e.Keep(balance.KeepTranslated, newPool).(*pool)
}

// take returns a connection to e with a slot reserved for one request.
func (p *pool) take(
	ctx context.Context, env *exchange.Env, e *balance.Endpoint, pod state.Client, kind connKind,
) (*backend, error) {
	options := &e.Port().Route().Options
	limit := options.MaxConnections
	if p.private {
		limit = 0 // Its client sends one request at a time.
	}

	waits := false
	p.mu.Lock()
	defer p.mu.Unlock()

	for {
		freed := p.nextFreed()
		if b := p.reserve(kind); b != nil {
			return b, nil
		}

		switch {
		case p.dialing[kind]: // Wait for it: it will have many slots.
		case limit <= 0 || p.open < limit || p.evict(kind):
			return p.add(ctx, env, e, pod, kind)
		case !waits && p.waiting >= options.MaxPending:
			return nil, ErrOverflow
		case !waits:
			waits = true
			p.waiting++
			defer func() { p.waiting-- }()
		}
		p.mu.Unlock()

		select {
		case <-freed:
		case <-ctx.Done():
		}

		p.mu.Lock()
		if ctx.Err() != nil {
			return nil, ErrOverflow
		}
	}
}

// reserve reserves a slot on an existing connection. It prefers the newest, so
// that surplus connections expire. p.mu is held.
func (p *pool) reserve(kind connKind) *backend {
	for i, b := range slices.Backward(p.conns) {
		if p.private {
			b = p.conns[len(p.conns)-1-i] // The oldest has the login.
		}
		if b.connKind == kind && (p.private || !b.acks.Stuck()) && b.Reserve() == nil {
			return b
		}
	}
	return nil
}

// evict closes an idle connection that the caller cannot use, to make room for
// one that it can. It keeps one that became usable after free ran, because a
// signal for that follows. p.mu is held.
func (p *pool) evict(kind connKind) bool {
	for _, b := range p.conns {
		if b.InFlight() == 0 && (b.connKind != kind || b.Available() == 0 || b.acks.Stuck()) {
			p.remove(b)
			return true
		}
	}
	return false
}

// remove closes a connection. p.mu is held.
func (p *pool) remove(b *backend) {
	if i := slices.Index(p.conns, b); i >= 0 {
		p.conns = slices.Delete(p.conns, i, i+1)
		p.open--
		b.Close()
	}
}

// add opens a connection. p.mu must be held, and is released during the dial.
func (p *pool) add(
	ctx context.Context, env *exchange.Env, e *balance.Endpoint, pod state.Client, kind connKind,
) (*backend, error) {
	p.open++
	p.dialing[kind] = true
	p.mu.Unlock()
	b, err := p.dial(ctx, env, e, pod, kind)

	p.mu.Lock()
	delete(p.dialing, kind)
	defer p.signal()
	if err != nil {
		p.open--
		if errors.Is(err, exchange.ErrOverflow) {
			return nil, ErrOverflow
		}
		return nil, err
	}
	p.conns = append(p.conns, b)
	return b, nil
}

func (p *pool) dial(
	ctx context.Context, env *exchange.Env, e *balance.Endpoint, pod state.Client, kind connKind,
) (*backend, error) {
	raw, err := env.Connect(ctx, e, pod, kind.tls)
	if err != nil {
		return nil, err
	}

	socket := newPrefaceConn(raw)
	pingAfter := env.Limits.UpstreamSilence
	socket.acks = env.Silence.Follow(raw, balance.Path{Endpoint: e, Identity: pod.Identity})
	if kind.protocol == exchange.GRPC {
		pingAfter = grpcPingInterval
	}

	transport := &http.Transport{
		DialContext:            func(context.Context, string, string) (net.Conn, error) { return socket, nil },
		Protocols:              new(http.Protocols),
		DisableCompression:     true,
		MaxResponseHeaderBytes: int64(env.Limits.AnswerHeaderBytes),
		ExpectContinueTimeout:  continueWait,
		HTTP2: &http.HTTP2Config{
			SendPingTimeout: pingAfter, PingTimeout: pingTimeout,
			MaxReceiveBufferPerStream: responseWindow,
		},
	}
	transport.Protocols.SetUnencryptedHTTP2(true)
	conn, err := transport.NewClientConn(ctx, "http", e.Address().String())
	if err != nil {
		socket.Close()
		return nil, exchange.GreetingError(err, kind.tls)
	}

	if err = conn.Reserve(); err == nil {
		err = socket.wait(ctx, env.Limits.UpstreamGreeting)
	}

	if err != nil {
		conn.Close()
		return nil, exchange.GreetingError(err, kind.tls)
	}

	b := &backend{ClientConn: conn, connKind: kind, acks: socket.acks}
	b.idle = time.AfterFunc(time.Hour, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if b.InFlight() == 0 {
			p.remove(b)
		} else if p.ended.Load() && slices.Contains(p.conns, b) {
			// The hook misses a request that starts and ends while the hook runs.
			b.idle.Reset(time.Second)
		}
	})
	conn.SetStateHook(func(*http.ClientConn) {
		if conn.InFlight() == 0 {
			b.idle.Reset(p.idleTimeout(b, env, e))
			if p.ended.Load() {
				b.idle.Reset(0) // The line above may have undone a concurrent End.
			}
		}
		p.signal()
	})
	return b, nil
}

// idleTimeout returns the connection's idle timeout.
func (p *pool) idleTimeout(b *backend, env *exchange.Env, e *balance.Endpoint) time.Duration {
	select {
	case <-e.Removed():
		return 0
	default:
	}
	switch limit := env.Limits.UpstreamIdle; {
	case b.Err() != nil:
		return 0
	case p.private:
		return time.Hour // Normally its client closes first.
	case limit > 0:
		return limit
	}
	return time.Hour
}

// nextFreed returns the channel that the next signal closes.
func (p *pool) nextFreed() <-chan struct{} {
	p.freedMu.Lock()
	defer p.freedMu.Unlock()
	return p.freed
}

func (p *pool) signal() {
	p.freedMu.Lock()
	defer p.freedMu.Unlock()
	close(p.freed)
	p.freed = make(chan struct{})
}
