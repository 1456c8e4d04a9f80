package l7

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/http2"
)

const (
	// serverFirstWait is how long a client may be silent before the proxy
	// considers that the server may speak first.
	//
	// Ambiguous first bytes get as long to continue, and are then forwarded as TCP.
	serverFirstWait = time.Second
	// maxMethod is the longest method accepted as HTTP. The longest registered
	// one has 17 letters (RFC 4437).
	maxMethod = 24
	// sniffBytes is the read size. It fits the headers of most requests.
	sniffBytes = 4 << 10
)

type wireProtocol int

const (
	protoUnknown wireProtocol = iota // the bytes so far could still be HTTP
	protoHTTP1
	protoHTTP2
	protoOther
)

// sniff detects a client's protocol from its first bytes.
func sniff(begin []byte) wireProtocol {
	if n := min(len(begin), len(http2.Preface)); string(begin[:n]) == http2.Preface[:n] {
		if n == len(http2.Preface) {
			return protoHTTP2
		}
		return protoUnknown
	}

	for i, c := range begin {
		inMethod := c == '-' || (c >= 'A' && c <= 'Z')
		switch {
		case c == ' ' && i > 0:
			return sniffTarget(string(begin[:i]), begin[i+1:])
		case i >= maxMethod || !inMethod:
			return protoOther
		}
	}
	return protoUnknown
}

// sniffTarget checks the request target (RFC 9112, 3.2), because other
// protocols also start with an upper-case word ("SET key value").
func sniffTarget(method string, rest []byte) wireProtocol {
	switch {
	case len(rest) == 0:
		return protoUnknown
	case method == "CONNECT" && rest[0] != '{', // NATS sends CONNECT {…}
		rest[0] == '/', rest[0] == '*' && method == "OPTIONS":
		return protoHTTP1
	}
	for _, scheme := range [...]string{"http://", "https://"} {
		n := min(len(rest), len(scheme))
		if !bytes.EqualFold(rest[:n], []byte(scheme[:n])) {
			continue
		}
		if n < len(scheme) {
			return protoUnknown
		}
		return protoHTTP1
	}
	return protoOther
}

// opaque reports whether a connection that begins like HTTP/1 has no requests to
// balance: it is a CONNECT tunnel, or its first line has no HTTP version, as in
// Redis ("GET /key") and RTSP ("OPTIONS * RTSP/1.0").
func opaque(begin []byte) bool {
	line, _, complete := bytes.Cut(begin, []byte("\n"))
	return bytes.HasPrefix(line, []byte("CONNECT ")) || (complete && !bytes.Contains(line, []byte(" HTTP/")))
}

// mayBeTCP reports whether neither appProtocol nor a policy expects HTTP.
func mayBeTCP(client *exchange.Client) bool {
	return client.Port.Route().App == lb.AppUnknown && !mustSpeakFirst(client)
}

// connState is the state of a connection that no goroutine serves.
type connState uint8

const (
	ended     connState = iota
	silent              // the client has sent nothing yet
	idleHTTP1           // HTTP/1, between requests
	idleHTTP2           // HTTP/2, without streams
	// routedHTTP1 and routedHTTP2 are the same for a client that has a router.
	routedHTTP1
	routedHTTP2
)

// serveClient detects a client's protocol and serves it.
func (p *proxy) serveClient(client *exchange.Client) connState {
	app := client.Port.Route().App
	if mustSpeakFirst(client) || (app == lb.AppUnknown && p.isRestricted(client)) {
		app = lb.AppHTTP
	}

	switch app {
	case lb.AppTCP:
		p.forwardTCP(client, nil)
		return ended
	case lb.AppHTTP, lb.AppHTTP1, lb.AppHTTP2:
		setDeadline(client.Conn, exchange.Pause)
	default:
		// In some protocols the server speaks first, so the client may never send.
		setDeadline(client.Conn, serverFirstWait)
	}
	switch err := readMore(client); {
	case err == nil:
		return p.serveDetected(client, nil)
	case !errors.Is(err, os.ErrDeadlineExceeded):
		return ended
	case app == lb.AppUnknown:
		return p.serveSilent(client)
	default:
		client.Conn.SetReadDeadline(time.Time{})
		return silent
	}
}

// serveHTTP runs an engine for a client.
func (p *proxy) serveHTTP(client *exchange.Client, serve engine) connState {
	switch {
	case !p.admitUnrouted(client):
		reset(client.Conn)
		return ended
	case !serve(p.ctx, p.env, client):
		return ended
	case client.Idle != nil && client.Pin() == nil:
		return idleHTTP2
	default:
		return idleHTTP1
	}
}

// serveDetected serves a client that has sent data. server is an already open
// backend connection, or nil.
func (p *proxy) serveDetected(client *exchange.Client, server *server) connState {
	if isTLSRecord(client.Read[0]) && hasL7Rules(client) {
		server.abandon()
		return p.serveTLS(client)
	}

	app := client.Port.Route().App
	proto := sniff(client.Read)
	wait := p.cfg.Limits.HeaderTimeout
	if proto == protoUnknown && mayBeTCP(client) {
		wait = serverFirstWait // "PING" may be a whole message that awaits a reply.
	}

	setDeadline(client.Conn, wait)
	for proto == protoUnknown {
		if err := readMore(client); err != nil {
			proto = protoOther // It is not HTTP, so leave it to the server.
			break
		}
		proto = sniff(client.Read)
	}

	client.Conn.SetReadDeadline(time.Time{})
	if proto == protoHTTP1 && opaque(client.Read) && mayBeTCP(client) {
		proto = protoOther
	}

	if serve := p.engines.choose(proto, app); serve != nil {
		server.abandon()
		if p.routeRewrites(client, proto == protoHTTP2) {
			return p.serveRouted(client, proto == protoHTTP2)
		}
		if router := p.filters.Service(client); router != nil {
			client.Router = router
			return p.serveRouted(client, proto == protoHTTP2)
		}
		return p.serveHTTP(client, serve)
	}
	p.forwardTCP(client, server)
	return ended
}

// choose returns the engine for a client's protocol, or nil if the connection is
// not HTTP. On an HTTP port, an engine rejects other input with an error response.
func (e *engines) choose(proto wireProtocol, app lb.AppProtocol) engine {
	switch {
	case proto == protoHTTP2, proto != protoHTTP1 && app == lb.AppHTTP2:
		return e.http2
	case proto == protoHTTP1, app == lb.AppHTTP, app == lb.AppHTTP1:
		return e.http1
	}
	return nil
}

// readMore waits for the client's next bytes and appends them to those that were read.
func readMore(client *exchange.Client) error {
	read, err := firstBytes(client.Conn)
	if client.Read == nil {
		client.Read = read
	} else {
		client.Read = append(client.Read, read...)
	}
	return err
}

var sniffBuffers = sync.Pool{New: func() any { return new([sniffBytes]byte) }}

// firstBytes waits for a connection's next bytes without holding a buffer meanwhile.
func firstBytes(conn net.Conn) (read []byte, err error) {
	sys, ok := conn.(syscall.Conn)
	if !ok {
		return readOnce(conn)
	}

	raw, err := sys.SyscallConn()
	if err != nil {
		return nil, err
	}

	var failed error
	err = raw.Read(func(fd uintptr) bool {
		buffer := sniffBuffers.Get().(*[sniffBytes]byte)
		defer sniffBuffers.Put(buffer)
		for {
			n, err := syscall.Read(int(fd), buffer[:])
			switch {
			case err == syscall.EINTR:
				continue
			case err == syscall.EAGAIN:
				return false
			case err != nil:
				failed = os.NewSyscallError("read", err)
			case n == 0:
				failed = io.EOF
			default:
				read = append(make([]byte, 0, n), buffer[:n]...)
			}
			return true
		}
	})
	if err == nil {
		err = failed
	}
	return read, err
}

func readOnce(conn net.Conn) ([]byte, error) {
	buffer := make([]byte, sniffBytes)
	n, err := conn.Read(buffer)
	return buffer[:n], err
}

// setDeadline sets the read deadline; 0 clears it.
func setDeadline(conn net.Conn, after time.Duration) {
	if after == 0 {
		conn.SetReadDeadline(time.Time{})
	} else {
		conn.SetReadDeadline(time.Now().Add(after))
	}
}
