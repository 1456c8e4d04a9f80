package bridge_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv/port"
	"causeway/lb"
	"causeway/lb/l7/exchange"
)

// A client's disconnect reaches its backend.
func TestClientsThatLeave(t *testing.T) {
	inBoth(t, func(t *testing.T, http2 bool, app lb.AppProtocol) {
		asked := make(chan struct{})
		told := make(chan struct{})
		p := start(t, app, nil, serve(t, !http2, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/stream" {
				io.WriteString(w, "event\n")
				http.NewResponseController(w).Flush()
			}
			asked <- struct{}{}
			<-r.Context().Done()
			told <- struct{}{}
		}))
		for _, path := range []string{"/slow", "/stream"} {
			ctx, leave := context.WithCancel(t.Context())
			r, _ := http.NewRequestWithContext(ctx, "GET", "http://"+p.address+path, nil)
			done := make(chan struct{})
			go func() {
				defer close(done)
				if resp, err := p.client(http2).Do(r); err == nil {
					io.Copy(io.Discard, resp.Body)
					resp.Body.Close()
				}
			}()
			wait(t, asked, path+" was not asked for")
			leave()
			wait(t, told, "the backend of "+path+" was not told")
			if r := p.record(); r.Local != "client gone" {
				t.Errorf("%s: %+v", path, r)
			}
			<-done
		}
	})
}

func wait(t *testing.T, c <-chan struct{}, otherwise string) {
	t.Helper()
	select {
	case <-c:
	case <-time.After(testTimeout):
		t.Fatal(otherwise)
	}
}

// Early responses reach clients that are still sending.
func TestEarlyAnswers(t *testing.T) {
	p := start(t, lb.AppHTTP2, nil, serve(t, true, func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "too much", http.StatusRequestEntityTooLarge)
	}))
	const size = 64 << 20
	c, r := p.sendRaw("POST / HTTP/1.1", "Host: web", fmt.Sprint("Content-Length: ", size), "", "")
	sent := make(chan error, 1)
	go func() { // It does not read before it has sent all.
		_, err := io.CopyN(c, zeros{}, size)
		sent <- err
	}()
	if err := <-sent; err != nil {
		t.Fatalf("the client could not go on: %v", err)
	}
	resp, err := http.ReadResponse(r, nil)
	if err != nil {
		t.Fatal(err)
	}
	if body, err := io.ReadAll(resp.Body); resp.StatusCode != 413 || string(body) != "too much\n" ||
		!resp.Close || err != nil {
		t.Errorf("%s %q, %v, close: %v", resp.Status, body, err, resp.Close)
	}
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { clear(p); return len(p), nil }

func TestAnswersThatBreakOff(t *testing.T) {
	inBoth(t, func(t *testing.T, http2 bool, app lb.AppProtocol) {
		p := start(t, app, nil, serve(t, !http2, func(w http.ResponseWriter, _ *http.Request) {
			io.WriteString(w, "half")
			http.NewResponseController(w).Flush()
			panic(http.ErrAbortHandler)
		}))
		resp, err := p.client(http2).Get("http://" + p.address)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		if all, err := io.ReadAll(resp.Body); err == nil {
			t.Errorf("it looks whole: %q", all)
		}
		reason := map[bool]string{false: "backend closed early", true: "connection lost"}[http2]
		if r := p.record(); r.Local != reason || r.Status != 200 {
			t.Errorf("%+v", r)
		}
	})
}

// Only requests that are safe to repeat are retried.
func TestRetries(t *testing.T) {
	inBoth(t, func(t *testing.T, http2 bool, app lb.AppProtocol) {
		var asked atomic.Int64
		for _, tc := range []struct {
			name string
			post int // the status of a POST that reaches the bad backend
			bad  http.HandlerFunc
		}{
			{"dead", 200, nil},
			{"broken", 502, func(http.ResponseWriter, *http.Request) { asked.Add(1); panic(http.ErrAbortHandler) }},
			{"sick", 503, func(w http.ResponseWriter, _ *http.Request) {
				asked.Add(1)
				http.Error(w, "not now", http.StatusServiceUnavailable)
			}},
		} {
			address := port.Reserve(t)
			if tc.bad != nil {
				address = serve(t, !http2, tc.bad)
			}
			p := start(t, app, func(s *setup) { s.options.OutlierFailures = 0 }, address,
				serve(t, !http2, func(w http.ResponseWriter, r *http.Request) { io.Copy(w, r.Body) }))
			c := p.client(http2)
			for _, method := range []string{"PUT", "POST"} {
				want := map[string]int{"PUT": 200, "POST": tc.post}[method]
				asked.Store(0)
				met := int64(0)
				for range 4 { // Every other request reaches the bad backend first.
					resp, got := p.do(c, method, "/", strings.NewReader("body"))
					if resp.StatusCode == want && want != 200 {
						met++
					} else if resp.StatusCode != 200 || got != "body" {
						t.Errorf("%s with a %s backend: %s, %q", method, tc.name, resp.Status, got)
					}
				}
				if n := asked.Load(); (tc.bad != nil && n == 0) || (want != 200 && n != met) {
					t.Errorf("%s: the %s backend was asked %d times, and %d requests failed", method, tc.name, n, met)
				}
			}
		}
	})
}

func TestNobodyThere(t *testing.T) {
	inBoth(t, func(t *testing.T, http2 bool, app lb.AppProtocol) {
		p := start(t, app, nil)
		if resp, body := p.do(p.client(http2), "GET", "/", nil); resp.StatusCode != 503 || body != "no backend\n" {
			t.Errorf("%s %s", resp.Status, body)
		}
		if r := p.record(); r.Local != "no backend" || r.Status != 503 {
			t.Errorf("%+v", r)
		}
	})
}

func TestTimeouts(t *testing.T) {
	inBoth(t, func(t *testing.T, http2 bool, app lb.AppProtocol) {
		slow := serve(t, !http2, func(w http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
		p := start(t, app, func(s *setup) { s.options.Timeout = 50 * time.Millisecond }, slow)
		if resp, _ := p.do(p.client(http2), "GET", "/never", nil); resp.StatusCode != http.StatusGatewayTimeout {
			t.Error("the request's: ", resp.Status)
		}
		other := serve(t, !http2, func(http.ResponseWriter, *http.Request) {})
		p = start(t, app, func(s *setup) { s.options.TryTimeout = time.Second }, slow, other)
		for range 2 { // One of them reaches the slow backend first.
			if resp, _ := p.do(p.client(http2), "GET", "/", nil); resp.StatusCode != 200 {
				t.Error("a try's: ", resp.Status)
			}
		}
	})
}

// The idle timeout ends only requests that make no progress.
func TestQuietRequests(t *testing.T) {
	const limit = 300 * time.Millisecond
	inBoth(t, func(t *testing.T, http2 bool, app lb.AppProtocol) {
		p := start(t, app, func(s *setup) { s.options.IdleTimeout = limit },
			serve(t, !http2, func(w http.ResponseWriter, r *http.Request) {
				switch r.URL.Path {
				case "/works":
					time.Sleep(3 * limit)
				case "/quiet":
					io.WriteString(w, "event\n")
					http.NewResponseController(w).Flush()
					<-r.Context().Done()
				default:
					io.Copy(io.Discard, r.Body)
				}
			}))
		c := p.client(http2)
		if resp, _ := p.do(c, "GET", "/works", nil); resp.StatusCode != 200 {
			t.Errorf("a backend that works: %s", resp.Status)
		}
		p.record()
		resp, err := c.Get("http://" + p.address + "/quiet")
		if err != nil {
			t.Fatal(err)
		}
		if all, err := io.ReadAll(resp.Body); err == nil {
			t.Errorf("a quiet answer looks whole: %q", all)
		}
		resp.Body.Close()
		if r := p.record(); r.Local != exchange.BodyTimeout {
			t.Errorf("%+v", r)
		}
		body, stuck := io.Pipe()
		defer stuck.Close()
		go stuck.Write([]byte("half"))
		if resp, err = c.Post("http://"+p.address+"/upload", "text/plain", body); err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != http.StatusRequestTimeout {
			t.Errorf("a client that stopped sending: %s", resp.Status)
		}
	})
}

// The service's connection limit applies too.
func TestConnectionsAreSharedWithinAnIdentity(t *testing.T) {
	inBoth(t, func(t *testing.T, http2 bool, app lb.AppProtocol) {
		p := start(t, app, func(s *setup) { s.options.MaxConnections = 1 },
			serve(t, !http2, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.RemoteAddr) }))
		results := make(chan string)
		for range 20 {
			go func() {
				resp, err := p.client(http2).Get("http://" + p.address)
				if err != nil {
					results <- err.Error()
					return
				}
				defer resp.Body.Close()
				from, _ := io.ReadAll(resp.Body)
				results <- fmt.Sprint(resp.StatusCode, " ", string(from))
			}()
		}
		used := map[string]bool{}
		for range 20 {
			next := <-results
			used[next] = true
			if !strings.HasPrefix(next, "200 127.0.0.1:") {
				t.Error(next)
			}
		}
		// Go replaces an HTTP/1 connection whose writer gets no CPU for 50 ms.
		if len(used) > 3 || (len(used) > 1 && !http2) {
			t.Errorf("the backend was asked by %v", used)
		}
		p.mu.Lock()
		p.identity = 7
		p.mu.Unlock()
		if resp, from := p.do(p.client(http2), "GET", "/", nil); resp.StatusCode != 200 || used["200 "+from] {
			t.Errorf("a client of another identity has the connection, too: %s, %s", resp.Status, from)
		}
	})
}

func TestOverflow(t *testing.T) {
	asked := make(chan struct{})
	finish := make(chan struct{})
	p := start(t, lb.AppHTTP1, func(s *setup) {
		s.options.MaxConnections = 1
		s.options.MaxPending = 1
	},
		serve(t, false, func(http.ResponseWriter, *http.Request) { asked <- struct{}{}; <-finish }))
	c := p.client(true)
	statuses := make(chan int)
	ask := func() {
		resp, err := c.Get("http://" + p.address)
		if err != nil {
			statuses <- 0
			return
		}
		resp.Body.Close()
		statuses <- resp.StatusCode
	}
	go ask()
	wait(t, asked, "the first was not served")
	go ask()
	go ask()
	if got := <-statuses; got != 503 {
		t.Errorf("one too many is answered by %d", got)
	}
	close(finish)
	wait(t, asked, "the one that waited was not served")
	if a, b := <-statuses, <-statuses; a != 200 || b != 200 {
		t.Errorf("the others by %d and %d", a, b)
	}
}

// No request hits a closed connection.
func TestDrain(t *testing.T) {
	inBoth(t, func(t *testing.T, http2 bool, app lb.AppProtocol) {
		p := start(t, app, nil, serve(t, !http2, func(w http.ResponseWriter, _ *http.Request) {
			io.WriteString(w, "hello")
		}))
		c := p.client(http2)
		p.do(c, "GET", "/", nil)
		close(p.drain)
		resp, body := p.do(c, "GET", "/", nil)
		if resp.StatusCode != 200 || body != "hello" || (!http2 && !resp.Close) {
			t.Errorf("%s %s, close: %v", resp.Status, body, resp.Close)
		}
	})
}
