package l7

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/gate"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/inspect"
	"causeway/lb/l7/internal/transport"
	"causeway/policy"
)

// Their texts are the reasons in flow records.
var (
	errOriginConnect     = errors.New("connect failed")
	errOriginCertificate = errors.New("origin certificate rejected")
	errOriginTLS         = errors.New("origin TLS failed")
	errClientTLS         = errors.New("client TLS failed")
)

// Fatal TLS alerts (RFC 8446, section 6).
const (
	alertHandshakeFailure = 40
	alertBadCertificate   = 42
	alertInternalError    = 80
)

// streamCheck is how often policy is evaluated for a terminated connection that
// has no requests.
const streamCheck = time.Second

// inspect terminates a redirected connection's TLS, and serves the decrypted
// connection.
func (p *proxy) inspect(
	client *exchange.Client, rule *policy.Inspection, protocols []string,
) connState {
	session := p.keys.Session(client, client.Guard.(*gate.Pass))
	origin, err := p.terminateFor(client, session, rule, protocols)
	if err != nil {
		p.failInspection(client, session.ServerName, err)
		return ended
	}
	if session.AllowsStream() {
		p.forwardStream(client, session, origin)
		return ended
	}

	// The server's connection waits no longer than its offer, even for a silent client.
	http2 := client.Conn.(*transport.Conn).ConnectionState().NegotiatedProtocol == "h2"
	withdraw := exchange.Offer(client.Server, session.RouteRequests(http2), origin)
	next := ended
	if p.awaitHTTP(client, http2) {
		next = p.serveRouted(client, http2)
	}
	if next == ended {
		withdraw()
	}
	return next
}

// terminateFor completes both handshakes, the server's first, so that the client
// gets the protocol that the server has chosen. It replaces client.Conn.
func (p *proxy) terminateFor(
	client *exchange.Client, session *inspect.Session, rule *policy.Inspection, protocols []string,
) (net.Conn, error) {
	handshake, err := session.Terminate(p.ctx, rule, protocols)
	if err != nil {
		return nil, err
	}

	origin, protocol, err := p.dialOrigin(client, handshake.Origin)
	if err != nil {
		return nil, err
	}

	cfg, err := handshake.Client(protocol)
	if err != nil {
		origin.Close()
		return nil, err
	}

	conn := transport.Server(client.Conn.(*net.TCPConn), client.Read, cfg)
	if timeout := p.cfg.Limits.HeaderTimeout; timeout > 0 {
		conn.SetDeadline(time.Now().Add(timeout))
	}

	if err := conn.HandshakeContext(context.Background()); err != nil {
		origin.Close()
		return nil, fmt.Errorf("%w: %w", errClientTLS, err)
	}

	conn.SetDeadline(time.Time{})
	client.Conn = conn
	client.Read = nil
	return origin, nil
}

// dialOrigin connects to the client's server, with TLS unless cfg is nil.
func (p *proxy) dialOrigin(
	client *exchange.Client, cfg *tls.Config,
) (conn net.Conn, protocol string, err error) {
	if conn, err = p.env.Dial(p.ctx, client.Server, client.Who()); err != nil {
		return nil, "", fmt.Errorf("%w: %w", errOriginConnect, err)
	}
	if cfg == nil {
		return conn, "", nil
	}

	ctx, cancel := context.WithTimeout(p.ctx, exchange.HandshakeTimeout(client.Server))
	defer cancel()
	secure := transport.Client(conn.(*net.TCPConn), cfg)
	if err = secure.HandshakeContext(ctx); err == nil {
		return secure, secure.ConnectionState().NegotiatedProtocol, nil
	}

	conn.Close()
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return nil, "", fmt.Errorf("%w: %w", errOriginCertificate, err)
	}
	return nil, "", fmt.Errorf("%w: %w", errOriginTLS, err)
}

// failInspection records why a connection has ended before its first request,
// and sends the client an alert.
func (p *proxy) failInspection(client *exchange.Client, name string, err error) {
	reason := errClientTLS
	alert := byte(0) // crypto/tls has sent that alert.
	for known, code := range map[error]byte{
		errOriginCertificate: alertBadCertificate, errOriginTLS: alertHandshakeFailure,
		errOriginConnect:       alertInternalError,
		inspect.ErrUnavailable: alertInternalError, inspect.ErrRateLimited: alertInternalError,
	} {
		if errors.Is(err, known) {
			reason = known
			alert = code
		}
	}

	p.keys.Warn("TLS inspection failed", "client", client.Address.Addr(), "serverName", name, "error", err)
	p.observer.Begin(client.Port, exchange.TCP)
	p.observer.End(&exchange.Record{
		Protocol: exchange.TCP, Client: client, Port: client.Port, GRPC: -1, Began: time.Now(),
		Local: reason.Error(),
		Host:  []byte(name), Route: inspect.DetailOf(err, reason),
	})
	if alert != 0 {
		client.Conn.Write([]byte{21, 3, 3, 0, 2, 2, alert})
	}
}

// awaitHTTP reads a terminated connection's first bytes, and rejects it unless
// they are of the negotiated version of HTTP.
func (p *proxy) awaitHTTP(client *exchange.Client, http2 bool) bool {
	setDeadline(client.Conn, p.cfg.Limits.HeaderTimeout)
	for sniff(client.Read) == protoUnknown {
		read, err := readPlaintext(client.Conn)
		client.Read = append(client.Read, read...)
		if err != nil {
			return false
		}
	}

	setDeadline(client.Conn, 0)
	if proto := sniff(client.Read); (http2 && proto == protoHTTP2) || (!http2 && proto == protoHTTP1) {
		return true
	}

	client.Read = nil
	client.Guard.Refused(client.Server.Address())
	p.refuse(client, balance.ErrForbidden)
	return false
}

// forwardStream copies a terminated connection for as long as policy allows it.
func (p *proxy) forwardStream(client *exchange.Client, session *inspect.Session, origin net.Conn) {
	done := make(chan struct{})
	defer close(done)
	go func(conn net.Conn) {
		tick := time.NewTicker(streamCheck)
		defer tick.Stop()
		for session.AllowsStream() {
			select {
			case <-tick.C:
			case <-done:
				return
			}
		}
		reset(conn)
		reset(origin)
	}(client.Conn)

	s := startServer(client.Server, new(balance.Query))
	s.conn = origin
	p.forwardTCP(client, s)
}

// routeRewrites gives a plaintext HTTP connection a router if its policy changes
// requests or encrypts them, and reports whether it has.
func (p *proxy) routeRewrites(client *exchange.Client, http2 bool) bool {
	pass := client.Guard.(*gate.Pass)
	if client.Server == nil || !pass.Verdict(client.Server.Address()).Rewrites() {
		return false
	}
	p.keys.Session(client, pass).RouteRequests(http2)
	return true
}
