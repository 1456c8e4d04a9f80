package http1

import (
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"testing"
)

// The client receives all of a truncated response, and can detect the truncation.
func TestBackendBreaksOff(t *testing.T) {
	for name, test := range map[string]struct {
		head  string
		reset bool
	}{
		"with a length": {"HTTP/1.1 200 OK\r\nContent-Length: 2000\r\n\r\n", false},
		"in chunks":     {"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n7d0\r\n", false},
		"to its end":    {"HTTP/1.1 200 OK\r\n\r\n", true}, // A FIN would make it look complete.
	} {
		t.Run(name, func(t *testing.T) {
			sent := test.head + strings.Repeat("x", 1000)
			read := make(chan struct{})
			p := start(t, nil, listen(t, func(c net.Conn) {
				c.Read(make([]byte, 4096))
				io.WriteString(c, sent)
				<-read // A reset would discard the client's unread data.
				if test.reset {
					c.(*net.TCPConn).SetLinger(0)
				}
			}))
			c := p.dial(t)
			io.WriteString(c, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
			got := make([]byte, len(sent))
			if test.reset {
				if _, err := io.ReadFull(c, append(got, "Connection: close\r\n"...)); err != nil {
					t.Fatal(err)
				}
				close(read)
			} else {
				close(read)
				p.records.wait(t, 1) // The client reads only after the request has ended.
				if _, err := io.ReadFull(c, got); string(got) != sent {
					t.Fatalf("the client gets %d bytes of %d: %v", len(got), len(sent), err)
				}
			}
			_, err := c.Read(make([]byte, 1))
			if reset := err != io.EOF; err == nil || reset != test.reset {
				t.Errorf("then it sees %v", err)
			}
			if r := p.records.wait(t, 1)[0]; r.Status != 200 || r.Local != "backend closed early" {
				t.Errorf("recorded as %d %q", r.Status, r.Local)
			}
		})
	}
}

// The request was not processed, so the status is 503 and the client may retry.
func TestNobodyListens(t *testing.T) {
	p := start(t, nil, closedAddress(t))
	if responses, _ := p.raw(t, "GET / HTTP/1.1\r\nHost: a\r\n\r\n"); len(responses) != 1 ||
		responses[0] != "503 connect failed" {
		t.Errorf("%q", responses)
	}
}

// This includes the write that bypasses the poller, or else a response that
// never pauses would never time out.
func TestNothingIsWrittenAfterADeadline(t *testing.T) {
	socket, err := net.Dial("tcp", listen(t, func(c net.Conn) { io.Copy(io.Discard, c) }).String())
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	c := &conn{link: newLink(socket)}
	c.loop(func(fd uintptr) bool {
		c.fd = fd
		if _, err := c.write([]byte("x")); err != nil {
			t.Error(err)
		}
		c.interrupt()
		if _, err := c.write([]byte("x")); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%v instead of the deadline", err)
		}
		return true
	})
}
