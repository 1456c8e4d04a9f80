package relay

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"runtime"
	"time"

	"golang.org/x/time/rate"

	"causeway/tunnel/transit"
	"causeway/tunnel/transit/internal/wire"
)

const (
	// unprovenRate limits the handshakes per second and port that start without
	// a fresh proof. It bounds the CPU that an attacker with a key ID can use.
	unprovenRate = 500
	// unprovenGrace covers the wait for that limit and a slow round trip.
	unprovenGrace = 2 * time.Second
	// maxHandshakeBytes limits what is read from a connection until it is
	// authenticated.
	maxHandshakeBytes = 16 << 10
	// A guest's streams are limited in number and duration. They outlive its key,
	// because a join uses up the token before it ends.
	maxGuestStreams = 16
	guestLifetime   = 5 * time.Minute
)

var errOverLimit = errors.New("too many handshakes")

// acceptor authenticates the TCP connections to one port. A connection counts
// against its key's limit only once it has proved the key: by a fresh proof in
// its ClientHello, or else by completing the handshake.
type acceptor struct {
	hub  *hub
	keys *keyring
	// anonymous has the connections that have not named a known key yet, and
	// unproven those that have, but without a fresh proof: nodes with a wrong
	// clock, and attackers who have seen the key's ID.
	anonymous, unproven admissionQueue
	unprovenHandshakes  *rate.Limiter
}

func newAcceptor(h *hub, keys *keyring) *acceptor {
	return &acceptor{
		hub: h, keys: keys, unproven: admissionQueue{grace: unprovenGrace},
		unprovenHandshakes: rate.NewLimiter(unprovenRate, unprovenRate),
	}
}

func (g *acceptor) serve(listener net.Listener) {
	acceptAll(listener, func(conn net.Conn) {
		a := &handshakeConn{acceptor: g, conn: conn, from: unmapped(conn.RemoteAddr().(*net.TCPAddr).AddrPort())}
		a.ctx, a.cancel = context.WithTimeout(g.hub.ctx, connectTimeout)
		a.enter(&g.anonymous) // Without a grace period there is always room.
		g.hub.tasks.Go(func() {
			defer conn.Close()
			defer context.AfterFunc(g.hub.ctx, func() { conn.Close() })()
			if secure := a.authenticate(); secure != nil {
				g.handle(secure, a)
			}
		})
		// In a flood, this loop could otherwise evict a connection before its
		// ClientHello is read.
		runtime.Gosched()
	})
}

// handshakeConn is a connection during its TLS handshake.
type handshakeConn struct {
	acceptor *acceptor
	conn     net.Conn
	from     netip.AddrPort
	// ctx ends when the handshake times out or the connection is evicted.
	ctx    context.Context
	cancel context.CancelFunc

	queue *admissionQueue // nil once the key is proved
	entry *pendingConn
	grant *grant
	// admitted is when the ServerHello was allowed, one round trip before the
	// handshake ends.
	admitted time.Time
}

// enter moves the connection to a queue, and reports whether there was room.
func (a *handshakeConn) enter(l *admissionQueue) bool {
	a.leave()
	a.entry = l.enter(a.from.Addr(), time.Now(), func() {
		a.acceptor.hub.drops.add(dropOverLimit, 1)
		a.cancel() // This makes HandshakeContext close the connection.
	})
	if a.entry != nil {
		a.queue = l
	}
	return a.entry != nil
}

func (a *handshakeConn) leave() {
	if a.queue != nil {
		a.queue.leave(a.entry)
		a.queue = nil
	}
}

// authenticate runs the TLS handshake, and returns nil if that fails.
func (a *handshakeConn) authenticate() *tls.Conn {
	defer a.cancel()
	defer a.leave()
	meter := &metered{unscheduled(a.conn), maxHandshakeBytes}
	conn := tls.Server(&corkable{Conn: meter}, &tls.Config{GetConfigForClient: a.admit})
	err := conn.HandshakeContext(a.ctx)
	if err == nil && a.queue != nil {
		err = a.markProven()
	}
	switch {
	case err == nil:
		meter.budget = -1
		_ = a.conn.(*net.TCPConn).SetKeepAliveConfig(wire.KeepAlive) // It fails only if closed.
		return conn
	case errors.Is(err, errOverLimit):
		a.acceptor.hub.drops.add(dropOverLimit, 1)
	case errors.Is(a.ctx.Err(), context.Canceled): // The eviction was counted.
	case meter.budget < maxHandshakeBytes: // A health check sends nothing.
		a.acceptor.hub.drops.add(dropUnauthenticated, 1)
	}
	return nil
}

// admit decides on a ClientHello before any public-key operation.
func (a *handshakeConn) admit(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	if id, ok := wire.KeyIDOf(hello.ServerName); ok {
		a.grant = a.acceptor.keys.find(id)
	}
	if a.grant == nil {
		return nil, wire.ErrRejected
	}
	wait := a.waitUnproven
	stamp, valid := a.grant.key.VerifyProof(hello.SupportedProtos)
	if valid && a.grant.stamps.classify(stamp, time.Now()) == fresh {
		wait = a.markProven
	}
	if err := wait(); err != nil {
		a.conn.Close() // The dialer would report an alert as a rejected key.
		return nil, err
	}
	a.admitted = time.Now()
	return a.grant.listener()
}

// markProven moves the connection from the unauthenticated limits to its key's.
func (a *handshakeConn) markProven() error {
	a.leave()
	return a.wait(a.grant.handshakes)
}

// waitUnproven waits for a share of the handshakes that unproven clients may start.
func (a *handshakeConn) waitUnproven() error {
	if !a.enter(&a.acceptor.unproven) {
		return errOverLimit
	}
	select {
	case a.entry.source.turn <- struct{}{}:
		defer func() { <-a.entry.source.turn }()
		return a.wait(a.acceptor.unprovenHandshakes)
	case <-a.ctx.Done():
		return a.ctx.Err()
	}
}

func (a *handshakeConn) wait(limit *rate.Limiter) error {
	if limit.Wait(a.ctx) != nil {
		return cmp.Or(a.ctx.Err(), errOverLimit)
	}
	return nil
}

// metered fails reads beyond a budget, unless the budget is negative.
type metered struct {
	net.Conn
	budget int
}

func (m *metered) Read(b []byte) (int, error) {
	if m.budget < 0 {
		return m.Conn.Read(b)
	}
	if m.budget == 0 {
		return 0, errors.New("the handshake is too large")
	}
	n, err := m.Conn.Read(b[:min(len(b), m.budget)])
	m.budget -= n
	return n, err
}

func (g *acceptor) handle(conn *tls.Conn, a *handshakeConn) {
	h := g.hub
	by := a.grant
	rtt := time.Since(a.admitted)
	request, err := readRequest(conn, rtt)
	if err != nil {
		return
	}
	switch owner := by.owner.(type) {
	case *peer:
		k, ok := map[string]kind{wire.ForData: overTCP, wire.ForControl: forStreams}[request.Purpose]
		if ok && h.respond(conn, nil) {
			link := newPath(k, by, request.Greeting, a.from, false, h.drops)
			link.handshakeRTT = rtt
			owner.serveTLS(link, conn, a.conn)
		}
	case *member:
		h.splice(by.ctx, conn, func(ctx context.Context) (net.Conn, error) { return h.dialPeer(ctx, request) })
	default:
		g.serveGuest(conn, by, request)
	}
}

func (g *acceptor) serveGuest(conn net.Conn, guest *grant, request wire.Request) {
	h := g.hub
	defer guest.streams.Add(-1)
	switch {
	case guest.streams.Add(1) > maxGuestStreams:
		h.drops.add(dropOverLimit, 1)
		h.respond(conn, errors.New("the token has too many connections"))
	case request.Purpose == wire.ForCheck:
		h.respond(conn, nil)
	case request.Purpose != wire.ForStream || request.Service != string(transit.PeeringAPI):
		h.respond(conn, errors.New("a token gives access to the peering API only"))
	default:
		ctx, cancel := context.WithTimeout(h.ctx, guestLifetime)
		defer cancel()
		h.splice(ctx, conn, func(ctx context.Context) (net.Conn, error) { return h.dialService(ctx, request) })
	}
}
