package nodelink

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/peer"

	"causeway/internal/connlimit"
	"causeway/internal/wait/rtt"
)

// Limits on the resources that any client of the port can consume. Excess
// connections are closed at once, so that a few idle ones cannot keep peers
// waiting.
const (
	maxConnections           = 128
	maxConnectionsPerAddress = 16
	// maxConnectionsFromSelf is for the node's transit process, which opens the
	// connections of all nodes of all transit peers.
	maxConnectionsFromSelf = 96
	maxStreams             = 16 // per connection
	// MaxMessage is the size limit of a gRPC message, in bytes.
	MaxMessage = 256 << 10
	// firstRequestTimeout bounds the TLS handshake and the first request together.
	// It grows with the RTT once the server has responded.
	firstRequestTimeout = 5 * time.Second
	firstRequestTrips   = 2
	idleTimeout         = 2 * time.Minute
	// maxAge closes connections that a never-ending request keeps busy.
	maxAge = 10 * time.Minute
)

// handshakeTimeout is gRPC's backstop for [firstRequests].
const handshakeTimeout = 20 * time.Second

func serverLimits(first *firstRequests) []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.ConnectionTimeout(handshakeTimeout),
		grpc.MaxRecvMsgSize(MaxMessage), grpc.MaxSendMsgSize(MaxMessage),
		grpc.MaxConcurrentStreams(maxStreams),
		grpc.MaxHeaderListSize(8 << 10),
		grpc.KeepaliveParams(keepalive.ServerParameters{
			MaxConnectionIdle: idleTimeout, MaxConnectionAge: maxAge, MaxConnectionAgeGrace: 30 * time.Second,
			Time: 30 * time.Second, Timeout: 10 * time.Second,
		}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 10 * time.Second}),
		grpc.UnaryInterceptor(func(
			ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler,
		) (any, error) {
			first.received(ctx)
			return handle(first.withRTT(ctx), req)
		}),
		grpc.StreamInterceptor(func(
			srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler,
		) error {
			return handle(srv, &firstMessage{stream, first, first.withRTT(stream.Context())})
		}),
	}
}

// firstRequests closes connections that do not deliver a complete request in
// time.
type firstRequests struct {
	mu   sync.Mutex
	open map[string]*openConn // by remote address
}

// openConn is the state of a connection. firstRequests.mu guards it.
type openConn struct {
	// expiry is nil after the first request.
	expiry *time.Timer
	// rtt is that of the TLS handshake, or 0 until the client has responded.
	rtt time.Duration
	// displaceable is nil for a relayed connection, whose client is authenticated.
	displaceable *limitedConn
}

func newFirstRequests() *firstRequests { return &firstRequests{open: map[string]*openConn{}} }

// expect starts the timeout of a new connection. It allows for the longest RTT from
// the server's first response until the RTT is known, and from the start if the
// connection is relayed, because the transit process has authenticated its client.
func (f *firstRequests) expect(conn *limitedConn, relayed bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	accepted := time.Now()
	c := new(openConn)
	extend := func(measured time.Duration) {
		f.mu.Lock()
		defer f.mu.Unlock()
		c.rtt = measured
		if c.expiry != nil {
			c.expiry.Reset(rtt.Timeout(firstRequestTimeout, measured, firstRequestTrips) - time.Since(accepted))
		}
	}
	conn.Conn = &firstWriteConn{rtt.Measure(conn.Conn, extend), sync.OnceFunc(func() { extend(0) })}
	timeout := firstRequestTimeout
	if relayed {
		timeout = rtt.Timeout(firstRequestTimeout, 0, firstRequestTrips)
	} else {
		c.displaceable = conn
	}
	c.expiry = time.AfterFunc(timeout, func() { conn.Close() })
	f.open[conn.RemoteAddr().String()] = c
}

// firstWriteConn calls a [sync.OnceFunc] before it writes.
type firstWriteConn struct {
	net.Conn
	before func()
}

func (c *firstWriteConn) Write(b []byte) (int, error) {
	c.before()
	return c.Conn.Write(b)
}

func (c *openConn) stopTimeout() {
	if c.expiry != nil {
		c.expiry.Stop()
		c.expiry = nil
	}
}

func (f *firstRequests) forget(remote string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if c := f.open[remote]; c != nil {
		c.stopTimeout()
		delete(f.open, remote)
	}
}

// silent returns the connections of unknown clients that have not sent a request.
func (f *firstRequests) silent() (all []*limitedConn) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, c := range f.open {
		if c.expiry != nil && c.displaceable != nil {
			all = append(all, c.displaceable)
		}
	}
	return all
}

// received records that a complete request has arrived on the connection of ctx.
func (f *firstRequests) received(ctx context.Context) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if c := f.connOf(ctx); c != nil {
		c.stopTimeout()
	}
}

// withRTT adds the value of [CallerRTT] to a request's context.
func (f *firstRequests) withRTT(ctx context.Context) context.Context {
	f.mu.Lock()
	defer f.mu.Unlock()
	if c := f.connOf(ctx); c != nil {
		return context.WithValue(ctx, rttKey{}, c.rtt)
	}
	return ctx
}

// connOf requires mu.
func (f *firstRequests) connOf(ctx context.Context) *openConn {
	if from, ok := peer.FromContext(ctx); ok {
		return f.open[from.Addr.String()]
	}
	return nil
}

type rttKey struct{}

// CallerRTT returns the RTT to the client of a request on the front server, or 0
// if it is unknown.
func CallerRTT(ctx context.Context) time.Duration {
	measured, _ := ctx.Value(rttKey{}).(time.Duration)
	return measured
}

// firstMessage is a stream whose request counts once it has been read, not when
// the stream opens.
type firstMessage struct {
	grpc.ServerStream
	first *firstRequests
	ctx   context.Context
}

func (m *firstMessage) Context() context.Context { return m.ctx }

func (m *firstMessage) RecvMsg(message any) error {
	err := m.ServerStream.RecvMsg(message)
	if err == nil {
		m.first.received(m.ctx)
	}
	return err
}

// limitedListener closes excess connections. netutil.LimitListener would leave
// them waiting, and has no limit per source.
type limitedListener struct {
	net.Listener
	first *firstRequests
	mu    sync.Mutex
	total int
	by    map[netip.Prefix]int
}

func limitListener(l net.Listener, first *firstRequests) *limitedListener {
	return &limitedListener{Listener: l, first: first, by: map[netip.Prefix]int{}}
}

func (l *limitedListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		source := connlimit.SourceOf(conn.RemoteAddr())
		limit := maxConnectionsPerAddress
		relayed := source == connlimit.SourceOf(conn.LocalAddr()) && !source.Addr().IsLoopback()
		if relayed {
			limit = maxConnectionsFromSelf
		}
		if greedy := l.displaced(source, limit); greedy != nil {
			greedy.Close()
		}
		if !l.acquire(source, limit) {
			conn.Close()
			continue
		}
		limited := &limitedConn{Conn: conn, source: source, release: sync.OnceFunc(func() {
			l.first.forget(conn.RemoteAddr().String())
			l.release(source)
		})}
		l.first.expect(limited, relayed)
		return limited, nil
	}
}

// displaced returns the connection that must make room for a source's new one, or nil. If the
// listener is full, that is a silent one of the source that has the most. Otherwise a few
// addresses could keep everybody else out.
func (l *limitedListener) displaced(source netip.Prefix, limit int) (greedy *limitedConn) {
	silent := l.first.silent()

	l.mu.Lock()
	defer l.mu.Unlock()
	if l.total < maxConnections || l.by[source] >= limit {
		return nil
	}

	most := l.by[source] + 1
	for _, c := range silent {
		if n := l.by[c.source]; n > most {
			greedy = c
			most = n
		}
	}
	return greedy
}

func (l *limitedListener) acquire(source netip.Prefix, limit int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.total >= maxConnections || l.by[source] >= limit {
		return false
	}
	l.total++
	l.by[source]++
	return true
}

func (l *limitedListener) release(source netip.Prefix) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.total--
	l.by[source]--
	if l.by[source] == 0 {
		delete(l.by, source)
	}
}

type limitedConn struct {
	net.Conn
	source  netip.Prefix
	release func()
}

func (c *limitedConn) Close() error {
	c.release()
	return c.Conn.Close()
}

// releaseSlot stops counting a connection that another server has taken over.
func (c *limitedConn) releaseSlot() { c.release() }
