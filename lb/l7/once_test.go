package l7

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"time"
)

// oneConn is a client that has a single connection.
type oneConn interface {
	http.RoundTripper
	io.Closer
}

// dialOnce is for tests that depend on a single connection. A Transport may
// dial again: it uses a new HTTP/2 connection before pooling it, and drops an
// HTTP/1 one if its writer gets no CPU for 50 ms.
func dialOnce(ctx context.Context, address string, http2 bool) (oneConn, error) {
	if http2 {
		return (&http.Transport{Protocols: onlyProtocol(true)}).NewClientConn(ctx, "http", address)
	}
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	return plainConn{conn, bufio.NewReader(conn)}, conn.SetDeadline(time.Now().Add(time.Minute))
}

type plainConn struct {
	net.Conn
	answers *bufio.Reader
}

func (c plainConn) RoundTrip(r *http.Request) (*http.Response, error) {
	if err := r.Write(c.Conn); err != nil {
		return nil, err
	}
	return http.ReadResponse(c.answers, r)
}
