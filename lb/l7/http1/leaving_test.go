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

// TestClientLeaves: a backend learns as soon as without a proxy that nobody waits
// for its answer any more.
func TestClientLeaves(t *testing.T) {
	begun, left := make(chan struct{}, 10), make(chan struct{}, 10)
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

// TestClientIsReset: a connection that fails ends the backend's as well, whatever that
// does with ends.
func TestClientIsReset(t *testing.T) {
	begun, left := make(chan struct{}, 1), make(chan struct{}, 1)
	p := start(t, nil, listen(t, func(c net.Conn) {
		c.Read(make([]byte, 4096))
		begun <- struct{}{}
		io.WriteString(c, "HTTP/1.1 200 OK\r\n")
		for { // It goes on with its head until it can't.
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

// TestHalfClosed: a client that only says that it sends nothing more still gets its
// answer, if the backend gives one to such clients.
func TestHalfClosed(t *testing.T) {
	p := start(t, nil, listen(t, func(c net.Conn) {
		r := bufio.NewReader(c)
		if _, err := http.ReadRequest(r); err != nil {
			return
		}
		n, err := io.Copy(io.Discard, r) // until the client's end
		fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n%d %v", n, err)
	}))
	if answers, end := p.raw(t, "POST / HTTP/1.1\r\nHost: a\r\n\r\n"); fmt.Sprint(answers) != "[200 0 <nil>]" || end != io.EOF {
		t.Errorf("%q, %v", answers, end)
	}
}
