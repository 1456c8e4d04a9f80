package http1

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"testing"
	"time"
)

// quietConn is a client connection without traffic unless the test sends some.
type quietConn struct {
	t testing.TB
	net.Conn
	r *bufio.Reader
}

// open starts an upgraded connection or a streaming response. Both echo their
// input.
func (p *proxy) open(t testing.TB, fields string) quietConn {
	t.Helper()
	c := quietConn{t, p.dial(t), nil}
	c.r = bufio.NewReader(c)
	io.WriteString(c, "POST / HTTP/1.1\r\nHost: a\r\n"+fields+"\r\n")
	a, err := http.ReadResponse(c.r, nil)
	if err != nil || (a.StatusCode != 101 && a.StatusCode != 200) {
		t.Fatal(a, err)
	}
	return c
}

func (c quietConn) expectClosed() {
	c.t.Helper()
	if b, err := c.r.ReadByte(); err == nil {
		c.t.Errorf("it says %q instead of being cut", b)
	}
}

func (c quietConn) expectOpen(what string) {
	c.t.Helper()
	io.WriteString(c, "x")
	if b, err := c.r.ReadByte(); err != nil || b != 'x' {
		c.t.Errorf("%s was cut: %v", what, err)
	}
}

// Only the idle timeout annotation closes a quiet connection.
func TestQuiet(t *testing.T) {
	const short = 200 * time.Millisecond
	const socket, stream = "Connection: Upgrade\r\nUpgrade: websocket\r\n", "Content-Length: 1000\r\n"
	echoing := listen(t, func(c net.Conn) {
		r := bufio.NewReader(c)
		request, err := http.ReadRequest(r)
		switch {
		case err != nil:
		case request.Header.Get("Upgrade") != "":
			io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
			io.Copy(c, r)
		default:
			io.WriteString(c, "HTTP/1.1 200 OK\r\n\r\n")
			io.Copy(c, request.Body)
		}
	})
	proxyWith := func(idle time.Duration) *proxy {
		return start(t, func(s *settings) {
			s.options.IdleTimeout = idle
			s.limits.IdleTimeout = short
		}, echoing)
	}
	byDefault := proxyWith(0)
	bounded := proxyWith(short)
	defaultSocket := byDefault.open(t, socket)
	defaultStream := byDefault.open(t, stream)
	// These start last, so once they are closed, the others have been idle for
	// longer.
	boundedSocket := bounded.open(t, socket)
	boundedStream := bounded.open(t, stream)
	boundedSocket.expectClosed()
	boundedStream.expectClosed()
	defaultSocket.expectOpen("a WebSocket without the annotation")
	defaultStream.expectOpen("a stream without the annotation")
}
