package bridge_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"causeway/lb"
	"causeway/lb/l7/exchange"
)

// slowEcho returns the path and the body. At /slow it outlasts the engine's timers
// both before and within the response.
func slowEcho(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	if r.URL.Path == "/slow" {
		time.Sleep(600 * time.Millisecond)
		http.NewResponseController(w).Flush()
		time.Sleep(600 * time.Millisecond)
	}
	fmt.Fprint(w, r.URL.Path, string(body))
}

func expectBodies(t *testing.T, r *bufio.Reader, bodies ...string) {
	t.Helper()
	for _, want := range bodies {
		response, err := http.ReadResponse(r, nil)
		if err != nil {
			t.Fatalf("no response %q: %v", want, err)
		}
		if got, err := io.ReadAll(response.Body); string(got) != want || err != nil {
			t.Fatalf("got %q, %v, want %q", got, err, want)
		}
	}
}

func getRequest(path string) string { return "GET " + path + " HTTP/1.1\r\nHost: a\r\n\r\n" }

// The client pauses at each possible byte of its pipelined requests.
func TestPipeliningAtEverySplit(t *testing.T) {
	p := start(t, lb.AppHTTP2, nil, serve(t, true, slowEcho))
	rest := "POST /b HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi" + getRequest("/slow") + getRequest("/c")
	conns := make([]*net.TCPConn, len(rest)+1)
	readers := make([]*bufio.Reader, len(rest)+1)
	for i := range conns {
		conns[i], readers[i] = p.sendRaw(getRequest("/a") + rest[:i])
		expectBodies(t, readers[i], "/a")
	}
	time.Sleep(3 * exchange.Pause) // The pause is the input under test.
	for i, c := range conns {
		io.WriteString(c, rest[i:])
	}
	for i, c := range conns {
		expectBodies(t, readers[i], "/bhi", "/slow", "/c")
		io.WriteString(c, getRequest("/d"))
		expectBodies(t, readers[i], "/d")
	}
}

func TestHalfClosedClientGetsItsResponses(t *testing.T) {
	p := start(t, lb.AppHTTP2, nil, serve(t, true, slowEcho))
	for _, paths := range [][]string{{"/a"}, {"/slow"}, {"/a", "/slow", "/b"}} {
		c, r := p.sendRaw()
		for _, path := range paths {
			io.WriteString(c, getRequest(path))
		}
		c.CloseWrite()
		expectBodies(t, r, paths...)
		if rest, err := io.ReadAll(r); len(rest) > 0 || err != nil {
			t.Errorf("after the responses: %q, %v", rest, err)
		}
	}
}

func TestTruncatedBodyIsNotTheBackendsFailure(t *testing.T) {
	p := start(t, lb.AppHTTP2, nil, serve(t, true, slowEcho))
	c, _ := p.sendRaw("PUT / HTTP/1.1", "Host: a", "Content-Length: 500000", "", "he") // too long to wait for
	c.CloseWrite()
	if r := p.record(); r.Local != "client gone" || r.Retries != 0 {
		t.Errorf("%+v", r)
	}
}
