package l7

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/state"
)

// eachHTTP1Path runs a test for each way that an HTTP/1 client can be served.
func eachHTTP1Path(t *testing.T, test func(*testing.T, lb.AppProtocol)) {
	for _, app := range []lb.AppProtocol{lb.AppHTTP1, lb.AppHTTP2, lb.AppTCP} {
		t.Run(string(app), func(t *testing.T) { test(t, app) })
	}
}

func serverFor(t *testing.T, app lb.AppProtocol, h http.HandlerFunc) netip.AddrPort {
	s := httptest.NewUnstartedServer(h)
	s.Config.Protocols = onlyProtocol(app == lb.AppHTTP2)
	s.Start()
	t.Cleanup(s.Close)
	return addr(t, s.Listener.Addr().String())
}

// statusOfGet returns 0 if there is no response.
func statusOfGet(at string) int {
	c := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 20 * time.Second}
	response, err := c.Get("http://" + at)
	if err != nil {
		return 0
	}
	response.Body.Close()
	return response.StatusCode
}

func TestTerminatingBackendFinishesItsGet(t *testing.T) {
	eachHTTP1Path(t, func(t *testing.T, app lb.AppProtocol) {
		proxies := make(chan *running, 1)
		p, at := serveWith(t, defaultEngines, app, nil, serverFor(t, app, func(http.ResponseWriter, *http.Request) {
			table := (<-proxies).table
			target := *table.Ports()[0].Endpoints()[0].Target()
			target.Terminating = true
			target.Quarantined = true
			table.Apply([]state.Update{{Target: &target}})
			time.Sleep(4 * tickInterval) // The request outlasts several checks of its node.
		}))
		proxies <- p
		if got := statusOfGet(at); got != http.StatusOK {
			t.Errorf("status %d", got)
		}
	})
}

func TestLastBackendIsRedialedAfterTimeout(t *testing.T) {
	eachHTTP1Path(t, func(t *testing.T, app lb.AppProtocol) {
		p, at := serveWith(t, defaultEngines, app, nil, serverFor(t, app, func(http.ResponseWriter, *http.Request) {}))
		var dials atomic.Int32
		p.conns.mu.Lock() // Each connection takes it before it reads env.
		p.env.Dial = func(ctx context.Context, e *balance.Endpoint, pod state.Client) (net.Conn, error) {
			if dials.Add(1) < 9 {
				return nil, os.ErrDeadlineExceeded
			}
			return p.dialer.dial(ctx, e, pod)
		}
		p.conns.mu.Unlock()
		if got := statusOfGet(at); got == http.StatusOK || dials.Load() != 6 {
			t.Errorf("a backend that never accepts: status %d after %d attempts", got, dials.Load())
		}
		if got := statusOfGet(at); got != http.StatusOK {
			t.Errorf("a backend that accepts late: status %d", got)
		}
	})
}

func TestMaxPendingZeroDisablesQueue(t *testing.T) {
	for name, tc := range map[string]struct {
		http2 bool // the client
		app   lb.AppProtocol
	}{"HTTP1": {false, lb.AppHTTP1}, "HTTP2": {true, lb.AppHTTP2}, "translated": {true, lb.AppHTTP1}} {
		t.Run(name, func(t *testing.T) {
			s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.Write([]byte("x"))
				w.(http.Flusher).Flush()
				<-t.Context().Done()
			}))
			s.Config.Protocols = onlyProtocol(tc.app == lb.AppHTTP2)
			s.Config.HTTP2 = &http.HTTP2Config{MaxConcurrentStreams: 1}
			s.Start()
			t.Cleanup(s.Close)
			p, at := serveWith(t, defaultEngines, tc.app, nil, addr(t, s.Listener.Addr().String()))
			c := http.Client{Transport: &http.Transport{Protocols: onlyProtocol(tc.http2)}, Timeout: 20 * time.Second}
			defer c.CloseIdleConnections()
			testenv.Eventually(t, "the proxy has its state", func() bool { return len(p.table.Ports()) > 0 })
			route := *p.table.Ports()[0].Route()
			route.Options.MaxConnections = 1
			route.Options.MaxPending = 0
			p.table.Apply([]state.Update{{Route: &route}})
			for _, want := range []int{http.StatusOK, http.StatusServiceUnavailable} {
				response, err := c.Get("http://" + at)
				if err != nil {
					t.Fatal(err)
				}
				defer response.Body.Close()
				if response.StatusCode != want {
					t.Fatalf("status %d, want %d", response.StatusCode, want)
				}
			}
		})
	}
}

func TestGetOnTerminatingBackendIsRetriedWhenItsNodeDies(t *testing.T) {
	eachHTTP1Path(t, func(t *testing.T, app lb.AppProtocol) {
		if app == lb.AppTCP {
			return // the proxy sees no requests to retry
		}
		proxies := make(chan *running, 1)
		handler := func(_ http.ResponseWriter, r *http.Request) {
			select {
			case p := <-proxies: // the first attempt
				for _, e := range p.table.Ports()[0].Endpoints() {
					local := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
					if target := *e.Target(); int(target.Number) == local.Port {
						target.Terminating = true
						target.Quarantined = true
						target.NodeDown = true
						p.table.Apply([]state.Update{{Target: &target}})
					}
				}
				<-r.Context().Done()
			default:
			}
		}
		p, at := serveWith(t, defaultEngines, app, nil, serverFor(t, app, handler), serverFor(t, app, handler))
		proxies <- p
		if got := statusOfGet(at); got != http.StatusOK {
			t.Errorf("status %d", got)
		}
	})
}
