package l7

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/http1"
	"causeway/lb/l7/internal/http2"
	"causeway/lb/l7/internal/observe"
	"causeway/lb/l7/state"
)

// guest also checks that each engine joins a header's lines. An HTTP/2 client sends
// one for each cookie.
func guest(r exchange.Request) bool {
	return string(r.Field("x-guest")) == "yes, please" && string(r.Field("cookie")) == "a=1; b=2"
}

// Two services share one address, and the Host header selects between them.
func TestRequestsOfOneConnectionChooseTheirPorts(t *testing.T) {
	for name, tc := range map[string]struct {
		serve      engine
		http2      bool // the client
		books, tea lb.AppProtocol
	}{
		"HTTP/1":            {http1.Serve, false, lb.AppHTTP1, lb.AppHTTP1},
		"HTTP/2":            {http2.Serve, true, lb.AppHTTP2, lb.AppHTTP2},
		"HTTP/1 translated": {http1.Serve, false, lb.AppHTTP1, lb.AppHTTP2},
		"HTTP/2 translated": {http2.Serve, true, lb.AppHTTP1, lb.AppHTTP2},
	} {
		t.Run(name, func(t *testing.T) {
			table := balance.NewTable()
			table.Apply(append(serviceOf(t, "books", tc.books), serviceOf(t, "tea", tc.tea)...))
			books := table.Ports()[0]
			tea := table.Ports()[1]
			observer, err := observe.New(observe.Config{})
			if err != nil {
				t.Fatal(err)
			}
			env := &exchange.Env{
				Dial: func(ctx context.Context, e *balance.Endpoint, _ state.Client) (net.Conn, error) {
					return (&net.Dialer{}).DialContext(ctx, "tcp", e.Address().String())
				},
				Observer: observer, Limits: exchange.DefaultLimits(), Draining: make(chan struct{}),
				Log: slog.New(slog.DiscardHandler),
			}
			l := listen(t)
			var serving sync.WaitGroup
			defer serving.Wait()
			serving.Go(func() {
				conn, err := l.Accept()
				if err != nil {
					return
				}
				serveAll(tc.serve, env,
					&exchange.Client{Conn: conn, Port: books, Choose: func(r exchange.Request) *balance.Port {
						if string(r.Host()) == "tea.example" &&
							strings.HasPrefix(string(r.Path()), "/menu") && guest(r) {
							return tea
						}
						return books
					}})
			})

			client, err := dialOnce(t.Context(), l.Addr().String(), tc.http2)
			if err != nil {
				l.Close()
				t.Fatal(err)
			}
			defer client.Close()
			for _, host := range []string{"tea.example", "books.example", "tea.example"} {
				request, err := http.NewRequest(http.MethodGet, "http://"+l.Addr().String()+"/menu?of=today", nil)
				if err != nil {
					t.Fatal(err)
				}
				request.Host = host
				request.Header["X-Guest"] = []string{"yes", "please"}
				request.Header.Set("Cookie", "a=1; b=2")
				response, err := client.RoundTrip(request)
				if err != nil {
					t.Fatal(err)
				}
				body, err := io.ReadAll(response.Body)
				if want, _, _ := strings.Cut(host, "."); string(body) != want || err != nil {
					t.Errorf("%s was answered by %q, %v", host, body, err)
				}
				response.Body.Close()
			}
			client.Close()
			serving.Wait()
			// The backends' readers count requests, and can outlast the client.
			testenv.Eventually(t, "all requests are counted", func() bool {
				return observer.Stats(books).Requests+observer.Stats(tea).Requests >= 3
			})
			if n, m := observer.Stats(books).Requests, observer.Stats(tea).Requests; n != 1 || m != 2 {
				t.Errorf("%d requests are counted for books, %d for tea", n, m)
			}
		})
	}
}

// serveAll serves a connection to its end, and waits for input whenever it is idle.
func serveAll(serve engine, env *exchange.Env, client *exchange.Client) {
	for serve(context.Background(), env, client) {
		var err error
		if client.Read, err = firstBytes(client.Conn); err != nil {
			if client.Idle != nil {
				client.Idle.End()
			}
			client.Conn.Close()
			return
		}
	}
}

// onlyProtocol returns protocols with only one HTTP version.
func onlyProtocol(http2 bool) *http.Protocols {
	p := new(http.Protocols)
	p.SetHTTP1(!http2)
	p.SetUnencryptedHTTP2(http2)
	return p
}

// serviceOf starts a backend that responds with its service's name, and returns
// the updates that declare it.
func serviceOf(t *testing.T, name string, app lb.AppProtocol) []state.Update {
	t.Helper()
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, name)
	}))
	server.Config.Protocols = onlyProtocol(app == lb.AppHTTP2)
	server.Start()
	t.Cleanup(server.Close)
	key := lb.PortKey{Service: lb.Name{Namespace: "shop", Name: name}, Port: "80", Protocol: l4.TCP, Family: lb.IPv4}
	at := netip.MustParseAddrPort(server.Listener.Addr().String())
	return []state.Update{
		{Route: &lb.Route{Port: key, App: app, Options: lb.DefaultL7Options()}},
		{Target: &lb.Target{
			Port: key, Address: at.Addr(), Number: at.Port(), Cluster: "east",
		}},
	}
}

// Open connections see no failure when the backends' protocol changes.
func TestAppProtocolChanges(t *testing.T) {
	for _, tc := range []struct {
		http2     bool // the client
		now, then string
		was, app  lb.AppProtocol
	}{
		{false, "HTTP/1.1", "HTTP/2.0", lb.AppHTTP, lb.AppHTTP2},
		{false, "HTTP/2.0", "HTTP/1.1", lb.AppHTTP2, lb.AppHTTP},
		{true, "HTTP/2.0", "HTTP/1.1", lb.AppHTTP, lb.AppHTTP1},
	} {
		t.Run(fmt.Sprint(tc.was, " to ", tc.app), func(t *testing.T) {
			both := onlyProtocol(true)
			both.SetHTTP1(true)
			server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				io.WriteString(w, r.Proto)
			}))
			server.Config.Protocols = both
			server.Start()
			defer server.Close()
			p, at := serveWith(t, defaultEngines, tc.was, nil, addr(t, server.Listener.Addr().String()))
			var transport http.RoundTripper
			if tc.http2 { // It gets a GOAWAY and reconnects.
				again := &http.Transport{Protocols: onlyProtocol(true)}
				defer again.CloseIdleConnections()
				transport = again
			} else {
				once, err := dialOnce(t.Context(), at, false)
				if err != nil {
					t.Fatal(err)
				}
				defer once.Close()
				transport = once
			}
			get := func() string {
				response, err := (&http.Client{Transport: transport, Timeout: 10 * time.Second}).Get("http://" + at)
				if err != nil {
					t.Fatal(err)
				}
				defer response.Body.Close()
				body, _ := io.ReadAll(response.Body)
				return string(body)
			}
			if got := get(); got != tc.now {
				t.Fatalf("the backend is asked by %s, want %s", got, tc.now)
			}
			if !tc.http2 {
				testenv.Eventually(t, "the client is idle", func() bool { return p.idleCount() == 1 })
			}
			route := *p.table.Ports()[0].Route()
			route.App = tc.app
			p.table.Apply([]state.Update{{Route: &route}})
			testenv.Eventually(t, "the backend is asked by "+tc.then, func() bool {
				got := get()
				if got != tc.now && got != tc.then {
					t.Fatalf("the client got %q", got)
				}
				return got == tc.then
			})
		})
	}
}
