package l7

import (
	"bytes"
	"context"
	"errors"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/filter"
	"causeway/lb/l7/internal/routed"
	"causeway/lb/l7/internal/transport"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
	"causeway/lb/routing/match"
	"causeway/lb/routing/proxyrecord"
)

// unrouted is the port under which a gateway counts requests without a backend.
var unrouted = lb.PortKey{Service: lb.Name{Namespace: "causeway", Name: "gateway"}, Protocol: l4.TCP}

// serveGateway serves a new connection to a Gateway. The PROXY header, the TLS
// handshake and the first bytes of HTTP share one deadline.
func (p *proxy) serveGateway(c *connection) connState {
	client := &c.client
	var at match.Frontend
	var protocol routing.Protocol
	var passthrough bool
	known := p.await(func() (ok bool) {
		at, ok = p.filters.Index.Frontend(client.Frontend)
		if ok {
			protocol, passthrough = p.filters.Index.Accepts(at.Port)
		}
		return protocol != ""
	})
	if !known {
		return p.reject(client, "no listener")
	}

	// The guard needs the address that a PROXY header replaces.
	client.Guard = p.own.Pass(client.Address.Addr())
	setDeadline(client.Conn, p.cfg.Limits.HeaderTimeout)
	if expectsProxyHeader(at, client.Address.Addr()) {
		if err := readProxyHeader(client); err != nil {
			return p.reject(client, "bad PROXY header")
		}
		if !p.charge(c, p.ownerOf(client)) {
			return ended
		}
	}

	router := p.filters.Gateway(client, at)
	if !router.Admits(at.Gateway) {
		return p.reject(client, "source not allowed")
	}

	client.Port = p.unrouted
	client.Router = router
	client.Pod = state.Client{Address: p.ownerOf(client), Identity: p.table.Self().HostIdentity}
	switch protocol {
	case routing.HTTP:
		limitUnread(client.Conn, p.cfg.Limits.StallTimeout)
		return p.servePlain(client)
	case routing.TCP:
		if l, _ := router.ListenerFor(""); l != nil {
			return p.serveStream(client, router.Stream(l, nil))
		}
		return p.reject(client, "no listener")
	}
	if passthrough {
		hello, read, ok := readHello(client.Conn, client.Read)
		client.Read = read
		if !ok {
			// A backend might still find a name in it, and that of another route.
			return p.reject(client, "TLS handshake failed")
		}
		switch l, name := router.ListenerFor(hello.serverName); {
		case l == nil: // Gateway API expects a closed connection, not a TLS alert.
			return p.reject(client, "no listener")
		case l.Passthrough:
			return p.serveStream(client, router.Stream(l, name))
		}
	}
	return p.terminate(client, router)
}

func (p *proxy) reject(client *exchange.Client, reason string) connState {
	p.countRejection(client, reason, "")
	p.cfg.Log.Debug("connection rejected", "client", client.Address, "address", client.Frontend, "reason", reason)
	reset(client.Conn)
	return ended
}

// servePlain distinguishes HTTP/1 from HTTP/2 with prior knowledge.
func (p *proxy) servePlain(client *exchange.Client) connState {
	for sniff(client.Read) == protoUnknown {
		if readMore(client) != nil {
			return ended // as load balancers' health checks do
		}
	}
	setDeadline(client.Conn, 0)
	return p.serveRouted(client, sniff(client.Read) == protoHTTP2)
}

// serveRouted serves a client that has a router.
func (p *proxy) serveRouted(client *exchange.Client, http2 bool) connState {
	switch {
	case !routed.Serve(p.ctx, p.env, client, http2):
		return ended
	case http2:
		return routedHTTP2
	default:
		return routedHTTP1
	}
}

// terminate completes a TLS handshake and serves the decrypted connection.
func (p *proxy) terminate(client *exchange.Client, router *filter.Conn) connState {
	tcp, ok := client.Conn.(*net.TCPConn)
	if !ok {
		return ended
	}

	conn := transport.Server(tcp, client.Read, p.serverTLS)
	if timeout := p.cfg.Limits.HeaderTimeout; timeout > 0 {
		conn.SetWriteDeadline(time.Now().Add(timeout))
	}

	// Without a context that ends, crypto/tls needs no goroutine to watch it.
	if err := conn.HandshakeContext(router.HandshakeContext(context.Background())); err != nil {
		reason := "TLS handshake failed"
		if late := net.Error(nil); errors.As(err, &late) && late.Timeout() {
			reason = "TLS handshake timeout"
		}
		p.countRejection(client, reason, err.Error())
		p.cfg.Log.Debug(reason, "client", client.Address, "address", client.Frontend, "error", err)
		return ended
	}

	conn.SetWriteDeadline(time.Time{})
	client.Conn = conn
	client.Read = nil
	session := conn.ConnectionState()
	l := router.Established(session)
	if l.Protocol == routing.TLS {
		_, name := router.ListenerFor(session.ServerName)
		return p.serveStream(client, router.Stream(l, name))
	}
	if awaitPlaintext(client) != nil {
		return ended
	}

	setDeadline(conn, 0)
	limitUnread(tcp, p.cfg.Limits.StallTimeout)
	return p.serveRouted(client, session.NegotiatedProtocol == "h2")
}

// limitUnread makes the kernel end a connection whose client accepts no data
// for that long. Unlike a write deadline, it costs nothing per write.
func limitUnread(conn net.Conn, timeout time.Duration) {
	if raw := transport.SocketOf(conn).Raw; raw != nil && timeout > 0 {
		// Both fail only if the connection is closed.
		_ = raw.Control(func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(timeout.Milliseconds()))
		})
	}
}

// awaitPlaintext reads a TLS client's first bytes. An engine would treat a silent
// client as idle between requests, and keep it far longer.
func awaitPlaintext(client *exchange.Client) (err error) {
	client.Read, err = readPlaintext(client.Conn)
	return err
}

func readPlaintext(conn net.Conn) ([]byte, error) {
	buffer := sniffBuffers.Get().(*[sniffBytes]byte)
	defer sniffBuffers.Put(buffer)
	n, err := conn.Read(buffer[:])
	return bytes.Clone(buffer[:n]), err
}

// serveStream forwards a connection of a TCP or TLS route.
func (p *proxy) serveStream(client *exchange.Client, to filter.Stream) connState {
	setDeadline(client.Conn, 0)
	if to.Port != nil {
		defer to.Watch(func() { reset(client.Conn) })()
		client.Port = to.Port
		s, err := p.connect(client)
		if err == nil && to.TLS != nil {
			err = p.encrypt(s, to.TLS)
		}
		if err == nil {
			s.route = to.Route
			p.forwardTCP(client, s)
			return ended
		}
		if errors.Is(err, balance.ErrForbidden) {
			to.Reason = err.Error()
		}
		p.cfg.Log.Debug("failed to connect to a backend", "port", to.Port.Key(), "error", err)
	}

	p.observer.Begin(client.Port, exchange.TCP)
	p.observer.End(&exchange.Record{
		Protocol: exchange.TCP, Client: client, Port: client.Port, GRPC: -1, Began: time.Now(),
		Local: to.Reason, Route: to.Route,
	})
	reset(client.Conn)
	return ended
}

// countRejection accounts for a gateway's connection that ends before any request.
func (p *proxy) countRejection(client *exchange.Client, reason, detail string) {
	p.observer.Rejected(reason)
	if p.records.Admit() {
		p.records.Add(&proxyrecord.Record{
			End: time.Now(), Client: client.Address, Frontend: client.Frontend, Local: reason,
			Detail: detail,
		})
	}
}
