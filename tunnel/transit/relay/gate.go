package relay

import (
	"container/list"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"sync"
	"time"

	"causeway/tunnel/transit"
	"causeway/tunnel/transit/internal/wire"
)

const (
	// maxStrangers limits the connections that have not yet named a known key.
	// The oldest makes room, so idle connections cannot lock anyone out. There is
	// no limit per source address, which is often the load balancer's.
	maxStrangers = 256
	// maxHandshakeBytes limits what is read from a connection until it is
	// authenticated.
	maxHandshakeBytes = 16 << 10
	// A guest's streams are limited in number and duration. They outlive its key,
	// because a join uses up the token before it ends.
	maxGuestStreams = 16
	guestLifetime   = 5 * time.Minute
)

// gate authenticates the TCP connections to one port.
type gate struct {
	hub  *hub
	keys *keyring

	mu        sync.Mutex
	strangers list.List // of net.Conn, oldest first
}

func (g *gate) serve(listener net.Listener) {
	for {
		conn, err := listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // Probably out of file descriptors, for now.
			time.Sleep(tick)
			continue
		}
		known := g.admit(conn)
		g.hub.tasks.Go(func() {
			defer conn.Close()
			defer known()
			defer context.AfterFunc(g.hub.ctx, func() { conn.Close() })()
			g.handle(conn, known)
		})
	}
}

// admit counts a connection as a stranger until the result is called.
func (g *gate) admit(conn net.Conn) (known func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.strangers.Len() >= maxStrangers {
		g.strangers.Remove(g.strangers.Front()).(net.Conn).Close()
		g.hub.drops.add(dropOverLimit, 1)
	}
	element := g.strangers.PushBack(conn)
	return func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.strangers.Remove(element)
	}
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

// authenticate runs the TLS handshake. It looks up the key before any public-key
// operation, so a stranger costs only the parsing of a ClientHello.
func (g *gate) authenticate(raw net.Conn, known func()) (*tls.Conn, *grant) {
	ctx, cancel := context.WithTimeout(g.hub.ctx, connectTimeout)
	defer cancel()
	var found *grant
	meter := &metered{unscheduled(raw), maxHandshakeBytes}
	conn := tls.Server(&corkable{Conn: meter}, &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if id, ok := wire.KeyIDOf(hello.ServerName); ok {
			found = g.keys.find(id)
		}
		if found == nil {
			return nil, wire.ErrRejected
		}
		known()
		if err := found.handshakes.Wait(ctx); err != nil {
			return nil, err
		}
		return found.listener()
	}})
	if conn.HandshakeContext(ctx) != nil {
		if meter.budget < maxHandshakeBytes { // A health check sends nothing.
			g.hub.drops.add(dropUnauthenticated, 1)
		}
		return nil, nil
	}
	meter.budget = -1
	return conn, found
}

func (g *gate) handle(raw net.Conn, known func()) {
	conn, by := g.authenticate(raw, known)
	if conn == nil {
		return
	}
	h := g.hub
	request, err := readRequest(conn)
	if err != nil {
		return
	}
	switch owner := by.owner.(type) {
	case *peer:
		k, ok := map[string]kind{wire.ForData: overTCP, wire.ForControl: forStreams}[request.Purpose]
		if ok && h.respond(conn, nil) {
			from := raw.RemoteAddr().(*net.TCPAddr).AddrPort()
			owner.serveTLS(newPath(k, by, request.Greeting, unmapped(from), false, h.drops), conn)
		}
	case *member:
		h.splice(by.ctx, conn, func(ctx context.Context) (net.Conn, error) { return h.dialPeer(ctx, request) })
	default:
		g.serveGuest(conn, by, request)
	}
}

func (g *gate) serveGuest(conn net.Conn, guest *grant, request wire.Request) {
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
