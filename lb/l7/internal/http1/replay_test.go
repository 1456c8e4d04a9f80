package http1

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"

	"causeway/internal/dev/testenv"
)

func TestLateBodyIsRetried(t *testing.T) {
	large := strings.Repeat("x", bodyBuffer)
	for _, tc := range []struct {
		name, method, framing string
		before, after         string // sent before and after the first try fails
		reads                 int64  // body bytes that the first backend reads
		want                  string // empty: it is not retried
	}{
		{"all read", "PUT", "Content-Length: 5", "hello", "", 5, "hello"},
		{"half read", "PUT", "Content-Length: 5", "he", "llo", 2, "hello"},
		{"none read", "PUT", "Content-Length: 5", "", "hello", 0, "hello"},
		{"chunked", "PUT", "Transfer-Encoding: chunked", "5\r\nhello\r\n0\r\n\r\n", "", 5, "hello"},
		{"half chunked", "PUT", "Transfer-Encoding: chunked", "2\r\nhe\r\n3", "\r\nllo\r\n0\r\n\r\n", 2, "hello"},
		{"100-continue", "PUT", "Expect: 100-continue\r\nContent-Length: 5", "hello", "", 5, "hello"},
		{"at the limit", "PUT", "Content-Length: 65536", large, "", bodyBuffer, large},
		{"too large", "PUT", "Content-Length: 65537", large + "x", "", bodyBuffer + 1, ""},
		{"too large chunked", "PUT", "Transfer-Encoding: chunked", "10001\r\nx" + large +
			"\r\n0\r\n\r\n", "", bodyBuffer + 1, ""},
		{"POST", "POST", "Content-Length: 5", "hello", "", 5, ""},
	} {
		for _, status := range []string{"502", "503"} { // 502: the backend closes.
			t.Run(tc.name+"/"+status, func(t *testing.T) {
				var tries atomic.Int32
				arrived := make(chan struct{}, 10)
				handle := func(w http.ResponseWriter, r *http.Request) {
					arrived <- struct{}{}
					if tries.Add(1) > 1 {
						body, _ := io.ReadAll(r.Body)
						w.Write(body)
						return
					}
					io.CopyN(io.Discard, r.Body, tc.reads)
					c, _, _ := http.NewResponseController(w).Hijack()
					defer c.Close()
					if status == "503" {
						io.WriteString(c, "HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n")
					}
				}
				p := start(t, nil, web(t, handle), web(t, handle))
				c := p.dial(t)
				fmt.Fprintf(c, "%s / HTTP/1.1\r\nHost: a\r\n%s\r\n\r\n", tc.method, tc.framing)
				testenv.Receive(t, "the first try", arrived)
				last := tc.before
				if tc.after != "" {
					io.WriteString(c, tc.before)
					testenv.Receive(t, "the retry", arrived)
					last = tc.after
				}
				io.WriteString(c,
					last+"POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 4\r\n\r\nnext")
				got, _ := readResponses(c)
				if tc.want == "" {
					if len(got) == 0 || !strings.HasPrefix(got[0], status) {
						t.Errorf("got %.40q, want %s", got, status)
					}
					return
				}
				want := "200 " + tc.want + ",200 next"
				if tc.name == "100-continue" {
					want = "100 ," + want
				}
				if strings.Join(got, ",") != want {
					t.Errorf("got %.40q, want %.40q", got, want)
				}
				if r := p.records.wait(t, 1)[0]; r.In != int64(len(tc.want)) || r.Retries != 1 {
					t.Errorf("recorded %d bytes and %d retries", r.In, r.Retries)
				}
			})
		}
	}
}

func TestRetryLimitCoversReusedConnections(t *testing.T) {
	for retries := range 3 {
		var executions atomic.Int32
		var backends []netip.AddrPort
		for range 4 {
			backends = append(backends, web(t, func(_ http.ResponseWriter, r *http.Request) {
				if r.Method == http.MethodDelete {
					executions.Add(1)
					panic(http.ErrAbortHandler)
				}
			}))
		}
		c := start(t, func(s *settings) { s.options.Retries = retries }, backends...).dial(t)
		io.WriteString(c, strings.Repeat("GET / HTTP/1.1\r\nHost: a\r\n\r\n", 4)+"DELETE / HTTP/1.1\r\nHost: a\r\n\r\n")
		got, _ := readSome(c, 5)
		if n := int(executions.Load()); n != retries+1 {
			t.Errorf("%d executions with %d retries: %q", n, retries, got)
		}
	}
}

func TestDedicatedConnectionsLeaveThePool(t *testing.T) {
	p := start(t, func(s *settings) { s.options.MaxConnections = 2 }, listen(t, func(c net.Conn) {
		for in := bufio.NewReader(c); ; {
			r, err := http.ReadRequest(in)
			if err != nil {
				return
			}
			fmt.Fprintf(c, "HTTP/1.1 %s OK\r\nUpgrade: websocket\r\nContent-Length: 0\r\n\r\n", r.URL.Path[1:])
		}
	}))
	for _, tc := range [][2]string{
		{"101", "Connection: Upgrade\r\nUpgrade: websocket"}, {"200", "Authorization: NTLM abc"},
		{"200", "Accept: */*"},
	} {
		for range 5 {
			c := p.dial(t)
			fmt.Fprintf(c, "GET /%s HTTP/1.1\r\nHost: a\r\n%s\r\n\r\n", tc[0], tc[1])
			if got, err := readSome(c, 1); len(got) != 1 || got[0] != tc[0]+" " {
				t.Fatalf("%q: %q, %v", tc[1], got, err)
			}
		}
	}
}

// A challenge that overtakes the request's body must not end the handshake.
func TestEarlyChallengeKeepsTheConnection(t *testing.T) {
	challenged := make(chan struct{})
	c := start(t, nil, listen(t, func(c net.Conn) {
		in := bufio.NewReader(c)
		r, err := http.ReadRequest(in)
		if err != nil {
			return
		}
		io.WriteString(c, "HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n")
		challenged <- struct{}{}
		io.Copy(io.Discard, r.Body)
		if _, err := http.ReadRequest(in); err == nil {
			io.WriteString(c, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
		}
	})).dial(t)
	io.WriteString(c, "POST / HTTP/1.1\r\nHost: a\r\nAuthorization: NTLM a\r\nContent-Length: 2000000\r\n\r\n")
	testenv.Receive(t, "the challenge", challenged)
	io.WriteString(c, strings.Repeat("x", 2_000_000)+"GET / HTTP/1.1\r\nHost: a\r\nAuthorization: NTLM b\r\n\r\n")
	// The backend's Connection: close ends the authenticated session, and so
	// the client's connection.
	if got, err := readResponses(c); fmt.Sprint(got) != "[401  200 ]" || err != io.EOF {
		t.Errorf("%q, %v", got, err)
	}
}
