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
	firstRequestTimeout = 5 * time.Second
	idleTimeout         = 2 * time.Minute
	// maxAge closes connections that a never-ending request keeps busy.
	maxAge = 10 * time.Minute
)

func serverLimits(first *firstRequests) []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.ConnectionTimeout(firstRequestTimeout),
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
			return handle(ctx, req)
		}),
		grpc.StreamInterceptor(func(
			srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler,
		) error {
			return handle(srv, &firstMessage{stream, first})
		}),
	}
}

// firstRequests closes connections that do not deliver a complete request in
// time.
type firstRequests struct {
	mu      sync.Mutex
	waiting map[string]*time.Timer // by remote address
}

func newFirstRequests() *firstRequests { return &firstRequests{waiting: map[string]*time.Timer{}} }

func (f *firstRequests) expect(conn net.Conn) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.waiting[conn.RemoteAddr().String()] = time.AfterFunc(firstRequestTimeout, func() { conn.Close() })
}

func (f *firstRequests) forget(remote string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if timer := f.waiting[remote]; timer != nil {
		timer.Stop()
		delete(f.waiting, remote)
	}
}

// received records that a complete request has arrived on the connection of ctx.
func (f *firstRequests) received(ctx context.Context) {
	if from, ok := peer.FromContext(ctx); ok {
		f.forget(from.Addr.String())
	}
}

// firstMessage is a stream whose request counts once it has been read, not when
// the stream opens.
type firstMessage struct {
	grpc.ServerStream
	first *firstRequests
}

func (m *firstMessage) RecvMsg(message any) error {
	err := m.ServerStream.RecvMsg(message)
	if err == nil {
		m.first.received(m.Context())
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
		source := SourceOf(conn.RemoteAddr())
		limit := maxConnectionsPerAddress
		if source == SourceOf(conn.LocalAddr()) && !source.Addr().IsLoopback() {
			limit = maxConnectionsFromSelf
		}
		if !l.acquire(source, limit) {
			conn.Close()
			continue
		}
		limited := &limitedConn{Conn: conn, release: sync.OnceFunc(func() {
			l.first.forget(conn.RemoteAddr().String())
			l.release(source)
		})}
		l.first.expect(limited)
		return limited, nil
	}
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
	if l.by[source]--; l.by[source] == 0 {
		delete(l.by, source)
	}
}

type limitedConn struct {
	net.Conn
	release func()
}

func (c *limitedConn) Close() error {
	c.release()
	return c.Conn.Close()
}

// releaseSlot stops counting a connection that another server has taken over.
func (c *limitedConn) releaseSlot() { c.release() }

// SourceOf returns the key for per-source limits: an IPv4 address, or an IPv6
// /64, because one machine may have all of it.
func SourceOf(remote net.Addr) netip.Prefix {
	from, err := netip.ParseAddrPort(remote.String())
	if err != nil {
		return netip.Prefix{} // all such sources share one limit
	}
	address := from.Addr().Unmap().WithZone("")
	bits := 32
	if address.Is6() {
		bits = 64
	}
	prefix, _ := address.Prefix(bits) // the length is valid
	return prefix
}
