package l7

import (
	"context"
	"net"
	"net/netip"
	"runtime/debug"
	"slices"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/transport"
)

// frontendWait is how long a connection waits for its frontend to become known:
// the kernel may know of a service before the proxy does.
//
// It is then reset. A Service's first backend and a new pod's identity are awaited as long, after
// which the request gets 503, or the client counts as world.
const frontendWait = 2 * time.Second

// accept starts serving a new connection, or rejects it. It never waits for room,
// because all clients share the listen queue.
func (p *proxy) accept(conn net.Conn) {
	c := &connection{socket: conn, client: exchange.Client{
		Conn: conn, Frontend: addrPort(conn.LocalAddr()), Address: addrPort(conn.RemoteAddr()),
	}}
	c.slot.Value = c

	// Many clients close after one request, and would be parked only to be resumed for that.
	c.client.Busy = p.conns.hasFewActive()
	if p.admit(c) {
		p.conns.begin()
		go p.serveConn(c)
	}
}

// serveConn serves a connection until it ends or is idle.
func (p *proxy) serveConn(c *connection) {
	conn := c.client.Conn
	p.conns.track(conn, c)
	var next connState

	// A panic ends only this connection. An idle one is parked, and needs no goroutine.
	defer func() {
		if cause := recover(); cause != nil {
			p.cfg.Log.Error("closed a connection after a panic in the proxy",
				"client", conn.RemoteAddr(), "frontend", conn.LocalAddr(), "fault", cause,
				"stack", string(debug.Stack()))
			next = ended
		}
		p.conns.untrack(conn)
		c.state = next
		switch {
		case next == ended:
			p.conns.end(c)
		case !p.conns.park(c):
			c.client.Busy = true // the idle set is unavailable, so wait in a goroutine
			go p.serveConn(c)
		}
	}()
	if p.ctx.Err() != nil {
		return
	}

	switch c.state {
	case idleHTTP1:
		next = p.serveHTTP(&c.client, p.engines.http1)
	case idleHTTP2:
		next = p.serveHTTP(&c.client, p.engines.http2)
	case routedHTTP1, routedHTTP2:
		next = p.serveRouted(&c.client, c.state == routedHTTP2)
	case silent:
		next = p.serveClient(&c.client)
	default:
		next = p.serveNew(c)
	}
}

// resume resumes an idle connection.
func (p *proxy) resume(c *connection) {
	p.conns.sockets.SetEvictable(&c.slot, false)
	c.client.Busy = time.Since(c.idleSince) < exchange.Pause
	go p.serveConn(c)
}

// serveNew serves a connection that was just accepted.
func (p *proxy) serveNew(c *connection) connState {
	client := &c.client
	if p.cfg.Gateway {
		return p.serveGateway(c)
	}
	if p.isRedirected(client.Frontend) {
		return p.serveRedirected(c)
	}

	known := p.await(func() (ok bool) {
		client.Port, ok = p.table.Frontend(client.Frontend)
		return ok
	})
	if !known {
		p.observer.Unknown()
		reset(client.Conn)
		return ended
	}
	if !p.awaitRestrictions(client) {
		p.rejectRestricted(client, controlMissing)
		return ended
	}

	if !p.cfg.Standalone {
		// The datapath refuses connections to a port without backends, so it has
		// learned of the first one before this proxy.
		p.await(func() bool {
			return len(client.Port.Endpoints()) > 0 || p.filters.HasRoutes(client.Port)
		})
	}

	pass := p.gate.Service(client.Address)
	pass.OfNode, client.Guard = p.identify(client), pass
	return p.serveClient(client)
}

// identify sets a client's identity, and reports whether it is the node. No other
// client may pass for the node, which reaches its pods regardless of policy.
func (p *proxy) identify(client *exchange.Client) (isNode bool) {
	self := p.table.Self()
	a := client.Address.Addr()
	isPod := func() bool { client.Now = p.table.Pod(a); return client.Now != nil }
	external := !isPod() && self.WorldIdentity != 0 && a != client.Frontend.Addr() &&
		!slices.Contains(self.Sources, a) && !isLocal(a)
	if external && p.newPods.mayHave(self, a) {
		external = !p.await(isPod)
	}

	client.Pod = p.table.Client(a)
	if external {
		client.Pod.Identity = self.WorldIdentity
		p.newPods.identifyRemote(self, client)
	}
	return client.Now == nil && !external
}

// isLocal reports whether a is an address of the node, by checking that it is
// its own source address.
func isLocal(a netip.Addr) bool {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(a, 9))) // Nothing is sent.
	if err != nil {
		return false
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap() == a
}

// await waits up to frontendWait until there returns true. The datapath may
// have an update before the proxy does.
func (p *proxy) await(ready func() bool) bool {
	if ready() {
		return true
	}

	ctx, cancel := context.WithTimeout(p.ctx, frontendWait)
	defer cancel()
	for {
		changed := p.feed.next()
		if ready() {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// addrPort converts a connection's address, unmapping IPv4 on dual-stack sockets.
func addrPort(a net.Addr) netip.AddrPort {
	tcp, ok := a.(*net.TCPAddr)
	if !ok {
		return netip.AddrPort{}
	}
	ap := tcp.AddrPort()
	// With its zone, a link-local client would be in no CIDR, not even a denied one.
	return netip.AddrPortFrom(ap.Addr().Unmap().WithZone(""), ap.Port())
}

// reset closes a connection with a RST, so that the client sees a failure.
func reset(conn net.Conn) {
	transport.Abort(conn)
	conn.Close()
}
