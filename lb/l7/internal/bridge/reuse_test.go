package bridge_test

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/lb"
)

// session is one HTTP/2 connection, whose backends set the header Peer to the
// remote address of theirs.
type session struct {
	p           *proxy
	conn        *http.ClientConn
	credentials string
}

func (p *proxy) session(credentials string) session {
	p.Helper()
	conn, err := (&http.Transport{Protocols: onlyProtocol(true)}).NewClientConn(p.Context(), "http", p.address)
	if err != nil {
		p.Fatal(err)
	}
	p.Cleanup(func() { conn.Close() })
	return session{p, conn, credentials}
}

// peer sends a request, and returns the backend connection that served it.
func (s session) peer(path string, body io.Reader) string {
	r, _ := http.NewRequestWithContext(s.p.Context(), http.MethodPost, "http://"+s.p.address+path, body)
	r.Header.Set("Authorization", s.credentials)
	response, err := s.conn.RoundTrip(r)
	if err != nil {
		s.p.Error(err)
		return ""
	}
	defer response.Body.Close()
	peer := response.Header.Get("Peer")
	if peer == "" {
		s.p.Errorf("the proxy responded with %s", response.Status)
	}
	return peer
}

// The goroutine that has queued a response may get no CPU until the next request.
func TestConnectionIsFreeBeforeItsResponseEnds(t *testing.T) {
	for _, credentials := range []string{"NTLM a", "Bearer a"} {
		t.Run(credentials, func(t *testing.T) {
			var requests, ended atomic.Int32
			resumed := make(chan struct{})
			resume := sync.OnceFunc(func() { close(resumed) })
			defer resume()
			p := start(t, lb.AppHTTP1, func(s *setup) {
				s.options.MaxConnections = 1
				s.options.MaxPending = 0
				s.onEnd = func() {
					if ended.Add(1) > 1 {
						resume()
					}
					<-resumed
				}
			}, serve(t, false, func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Peer", r.RemoteAddr)
				if requests.Add(1) > 1 {
					resume()
				}
			}))
			s := p.session(credentials)
			first := make(chan string, 1)
			go func() { first <- s.peer("/", nil) }()
			p.record()
			if got, want := s.peer("/", nil), testenv.Receive(t, "the first response", first); got != want {
				t.Errorf("the second request used connection %q, want %q", got, want)
			}
		})
	}
}

func TestEarlyChallengeKeepsTheConnection(t *testing.T) {
	s := start(t, lb.AppHTTP1, nil, serve(t, false, func(w http.ResponseWriter, r *http.Request) {
		control := http.NewResponseController(w)
		control.EnableFullDuplex()
		w.Header().Set("Peer", r.RemoteAddr)
		w.Header().Set("Content-Length", "0")
		w.WriteHeader(http.StatusUnauthorized)
		control.Flush()
		io.Copy(io.Discard, r.Body)
	})).session("NTLM a")
	want := s.peer("/", strings.NewReader(strings.Repeat("x", 2_000_000)))
	if got := s.peer("/", nil); got != want {
		t.Errorf("the login continued on connection %q, want %q", got, want)
	}
}

// lateWriter returns late from the last write of a chunked body, as on a busy CPU.
type lateWriter struct {
	*net.TCPConn
	delay func()
}

func (c lateWriter) Write(b []byte) (int, error) {
	n, err := c.TCPConn.Write(b)
	if bytes.HasSuffix(b, []byte("0\r\n\r\n")) {
		c.delay()
	}
	return n, err
}

func (s *setup) delayLastWrite(delay func()) {
	s.wrap = func(c net.Conn) net.Conn { return lateWriter{c.(*net.TCPConn), delay} }
}

func TestLoginSurvivesALateLastWrite(t *testing.T) {
	body, sender := io.Pipe()
	s := start(t, lb.AppHTTP1, func(s *setup) {
		s.delayLastWrite(func() { time.Sleep(50 * time.Millisecond) })
	}, serve(t, false, func(w http.ResponseWriter, r *http.Request) {
		sender.Close()
		io.Copy(io.Discard, r.Body)
		w.Header().Set("Peer", r.RemoteAddr)
	})).session("NTLM a")
	if want, got := s.peer("/", body), s.peer("/", nil); got != want {
		t.Errorf("the next request used connection %q, want %q", got, want)
	}
}

// The attempt times out after its response has arrived, before that is forwarded.
func TestCompletedPostIsNotRetried(t *testing.T) {
	var executed atomic.Int32
	body, sender := io.Pipe()
	handler := func(_ http.ResponseWriter, r *http.Request) {
		executed.Add(1)
		sender.Close()
		io.Copy(io.Discard, r.Body)
	}
	p := start(t, lb.AppHTTP1, func(s *setup) {
		s.options.TryTimeout = 300 * time.Millisecond
		s.delayLastWrite(func() { <-t.Context().Done() })
	}, serve(t, false, handler), serve(t, false, handler))
	p.do(p.client(true), http.MethodPost, "/", body, "Authorization", "NTLM a")
	if n := executed.Load(); n > 1 {
		t.Errorf("the backend executed the request %d times", n)
	}
}

func TestLoginWorksAfterTheFirstConnectionCloses(t *testing.T) {
	const parallel = 3
	var arrived, requests sync.WaitGroup
	arrived.Add(parallel)
	s := start(t, lb.AppHTTP1, nil, serve(t, false, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Peer", r.RemoteAddr)
		switch r.URL.Path {
		case "/parallel":
			arrived.Done()
			arrived.Wait()
		case "/close":
			w.Header().Set("Connection", "close")
		}
	})).session("NTLM a")
	for range parallel {
		requests.Go(func() { s.peer("/parallel", nil) })
	}
	requests.Wait()
	s.peer("/close", nil)
	if want, got := s.peer("/", nil), s.peer("/", nil); got != want {
		t.Errorf("the login continued on connection %q, want %q", got, want)
	}
}
