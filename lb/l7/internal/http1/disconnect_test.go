package http1

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
)

// A backend sees its client disconnect as promptly as without a proxy.
func TestClientLeaves(t *testing.T) {
	begun := make(chan struct{}, 10)
	left := make(chan struct{}, 10)
	backend := web(t, func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		if r.URL.Path == "/stream" {
			w.(http.Flusher).Flush()
		}
		begun <- struct{}{}
		<-r.Context().Done()
		left <- struct{}{}
	})
	p := start(t, nil, backend)
	requests := 0
	for _, test := range []struct{ name, path, body string }{
		{"while it waits", "/", ""},
		{"in a quiet stream", "/stream", ""},
		{"after a short body", "/", "short"},
		{"after a body that was copied", "/", strings.Repeat("long", 100_000)},
	} {
		for way, at := range map[string]string{"directly": backend.String(), "through the engine": p.at} {
			ctx, cancel := context.WithCancel(t.Context())
			r, err := http.NewRequestWithContext(ctx, "POST", "http://"+at+test.path, strings.NewReader(test.body))
			if err != nil {
				t.Fatal(err)
			}
			go func() {
				if a, err := client(t).Do(r); err == nil {
					io.Copy(io.Discard, a.Body)
					a.Body.Close()
				}
			}()
			<-begun
			cancel()
			testenv.Receive(t, test.name+", "+way, left)
		}
		requests++
		p.records.wait(t, requests)
	}
	if _, failures := p.port.Endpoints()[0].Counts(); failures != 0 {
		t.Errorf("%d times the backend was blamed for it", failures)
	}
}

// A client's reset closes the backend connection, even if the backend ignores EOF.
func TestClientIsReset(t *testing.T) {
	begun := make(chan struct{}, 1)
	left := make(chan struct{}, 1)
	p := start(t, nil, listen(t, func(c net.Conn) {
		c.Read(make([]byte, 4096))
		begun <- struct{}{}
		io.WriteString(c, "HTTP/1.1 200 OK\r\n")
		for { // Keep sending headers until the write fails.
			if _, err := io.WriteString(c, "A: b\r\n"); err != nil {
				left <- struct{}{}
				return
			}
			time.Sleep(10 * time.Millisecond)
		}
	}))
	c := p.dial(t)
	io.WriteString(c, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	<-begun
	c.SetLinger(0)
	c.Close()
	testenv.Receive(t, "a reset", left)
	if r := p.records.wait(t, 1)[0]; r.Status != 0 || r.Local != "client gone" {
		t.Errorf("recorded as %d %q", r.Status, r.Local)
	}
}

// A half-closed client still gets its response, if the backend serves such clients.
func TestHalfClosed(t *testing.T) {
	p := start(t, nil, listen(t, func(c net.Conn) {
		r := bufio.NewReader(c)
		if _, err := http.ReadRequest(r); err != nil {
			return
		}
		n, err := io.Copy(io.Discard, r) // until the client's EOF
		fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n%d %v", n, err)
	}))
	if responses, end := p.raw(t, "POST / HTTP/1.1\r\nHost: a\r\n\r\n"); fmt.Sprint(responses) != "[200 0 <nil>]" ||
		end != io.EOF {
		t.Errorf("%q, %v", responses, end)
	}
}

// A policy may drop the proxy's SYNs until after the client has given up.
func TestRequestIsNotSentAfterItsClientGaveUp(t *testing.T) {
	for _, leaves := range []bool{true, false} {
		closed := make(chan struct{})
		slowNetwork := func(s *settings) {
			s.beforeDial = func() {
				<-time.After(slowConnect)
				<-closed
			}
		}

		arrived := make(chan bool, 1)
		p := start(t, slowNetwork, listen(t, func(c net.Conn) {
			_, err := http.ReadRequest(bufio.NewReader(c))
			arrived <- err == nil
			io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
		}))

		c := p.dial(t)
		io.WriteString(c, "POST / HTTP/1.1\r\nHost: a\r\n\r\n")
		c.CloseWrite()
		if leaves {
			c.Close()
		}
		close(closed)

		if got := testenv.Receive(t, "the backend's connection", arrived); got == leaves {
			t.Errorf("leaves %t: the request has arrived = %t", leaves, got)
		}
		if responses, _ := readResponses(c); !leaves && fmt.Sprint(responses) != "[200 ok]" {
			t.Errorf("a half-closed client got %q", responses)
		}
	}
}

// A response that is written to a closed connection is not recorded as delivered.
func TestRecordOfASlowResponse(t *testing.T) {
	for _, leaves := range []bool{true, false} {
		p := start(t, nil, listen(t, func(c net.Conn) {
			io.Copy(io.Discard, c) // until the proxy passes on the client's FIN
			time.Sleep(impatience)
			io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
		}))
		c, err := net.Dial("tcp", p.at)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		io.WriteString(c, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		status := http.StatusOK
		local := ""
		c.(*net.TCPConn).CloseWrite()
		if leaves {
			c.Close()
			status = 0
			local = "client gone"
		}
		if r := p.records.wait(t, 1)[0]; r.Status != status || r.Local != local {
			t.Errorf("leaves %t: status %d and reason %q, want %d and %q", leaves, r.Status, r.Local, status, local)
		}
	}
}
