package l7

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/lb/routing"
)

func TestRateLimitsCountByHeaderOrTogether(t *testing.T) {
	e := newEdge(t, nil, plain)
	e.configure(func(g *routing.Gateway) { g.TrustedHops = 1 })
	web := e.httpService(t, "web", nil, nil)
	limit := func(n int, bucket string, change func(*routing.RateLimit)) routing.Filter {
		l := hourly(n)
		l.Bucket = bucket
		change(l)
		return routing.Filter{RateLimit: l}
	}
	same := func(*routing.RateLimit) {}
	e.route(routing.KindHTTPRoute, "web",
		under("/key", web, limit(1, "key", func(l *routing.RateLimit) { l.Header = "x-key" })),
		under("/all", web, limit(2, "all", func(l *routing.RateLimit) {
			l.Shared = true
			l.Status = 503
			l.ResponseHeaders = []routing.Header{{Name: "X-Limited", Value: "yes"}}
		})),
		under("/a", web, limit(1, "ab", same)), under("/b", web, limit(1, "ab", same)),
		under("/huge", web, limit(1<<31-1, "huge", func(l *routing.RateLimit) { l.Per = 24 * time.Hour })),
		under("/twice", web, limit(2, "twice", same)))
	c := clientOf(t, e.address, false, nil)
	const one, two = "X-Forwarded-For: 192.0.2.1", "X-Forwarded-For: 192.0.2.2"
	for _, step := range []struct {
		path    string
		headers []string
		status  int
	}{
		{"/key", []string{one, "X-Key: a"}, 200}, {"/key", []string{two, "X-Key: a"}, 429},
		{"/key", []string{one, "X-Key: b"}, 200},
		{"/key", []string{one}, 200}, {"/key", []string{one}, 429}, {"/key", []string{two}, 200},
		{"/all", []string{one}, 200}, {"/all", []string{two}, 200}, {"/all", nil, 503},
		{"/a", []string{one}, 200}, {"/b", []string{one}, 429}, {"/b", []string{two}, 200},
		{"/a", []string{"X-Forwarded-For: 2001:db8::1"}, 200}, {"/a", []string{"X-Forwarded-For: 2001:db8::2"}, 429},
		{"/huge", nil, 200}, {"/huge", nil, 200},
	} {
		o := send(t, c, "GET http://a.test"+step.path, step.headers...)
		want(t, fmt.Sprint(step.path, step.headers), o.StatusCode, step.status)
		want(t, "X-Limited", o.Header.Get("X-Limited") == "yes", step.status == 503)
	}

	// The Service's filter makes routing start over, where it may block.
	login, _ := e.doorman(t, "s")
	e.putRows(filtersRow(web.ServicePort, login))
	e.listen(listenerWith(plain, limit(2, "twice", same)))
	want(t, "one policy in two scopes", statusesOf(t, c, 3, "GET http://a.test/twice", "Key: s"), "200 200 429")
}

// awaitStatus repeats a request, because the proxy learns of a close after its client.
func awaitStatus(t *testing.T, c http.RoundTripper, line string, status int) {
	t.Helper()
	testenv.Eventually(t, fmt.Sprint(line, " to get ", status), func() bool {
		return send(t, c, line).StatusCode == status
	})
}

func TestConnectionLimitCountsUntilConnectionsClose(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		e := newEdge(t, nil, plain)
		web := e.httpService(t, "web", nil, nil)
		limit := routing.Filter{ConnectionLimit: &routing.ConnectionLimit{Connections: 1}}
		e.route(routing.KindHTTPRoute, "web", under("/", web, limit), under("/free", web))
		first := dial(t, e.address)
		holder := clientOf(t, e.address, http2, nil)
		second := clientOf(t, e.address, http2, nil)
		holder.MaxConnsPerHost = 1
		holder.DialContext = func(context.Context, string, string) (net.Conn, error) { return first, nil }
		first.SetDeadline(time.Time{})
		want(t, "one connection", statusesOf(t, holder, 3, "GET http://a.test/"), "200 200 200")

		e.route(routing.KindHTTPRoute, "web", under("/free", web), under("/", web, limit))
		want(t, "another rule", send(t, second, "GET http://a.test/free").StatusCode, 200)
		rejected := send(t, second, "GET http://a.test/")
		want(t, "one more", rejected.StatusCode, 429)
		want(t, "it is closed", rejected.Close || http2, true)
		first.Close()
		testenv.Eventually(t, "the closed connection's place to be free", func() bool {
			return send(t, clientOf(t, e.address, http2, nil), "GET http://a.test/").StatusCode == 200
		})
	})
}

func TestConcurrentRequestsAreReleasedOnEveryPath(t *testing.T) {
	allEngines(t, func(t *testing.T, http2, toHTTP2 bool) {
		e := newEdge(t, nil)
		arrived := make(chan struct{})
		web := e.httpService(t, "web", func(_ http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/hang":
				arrived <- struct{}{}
				<-r.Context().Done()
			case "/crash":
				panic(http.ErrAbortHandler)
			}
		}, nil)
		web.HTTP2 = toHTTP2
		login, _ := e.doorman(t, "r")
		e.listen(listenerWith(plain, routing.Filter{ConnectionLimit: &routing.ConnectionLimit{Requests: 1}}))
		e.route(routing.KindHTTPRoute, "web", under("/ok", web), under("/hang", web), under("/crash", web),
			under("/login", web, login))
		c := clientOf(t, e.address, http2, nil)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		request, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://a.test/hang", nil)
		go c.RoundTrip(request) // It ends with the cancellation.
		<-arrived
		want(t, "beside another", send(t, c, "GET http://a.test/ok").StatusCode, 429)
		cancel()
		for path, status := range map[string]int{"/ok": 200, "/crash": 502, "/login": 401, "/none": 404} {
			awaitStatus(t, c, "GET http://a.test"+path, status)
		}
		awaitStatus(t, c, "GET http://a.test/ok", 200)
	})
}

func TestConnectionLimitBehindATrustedProxy(t *testing.T) {
	e := newEdge(t, nil, listenerWith(plain, routing.Filter{ConnectionLimit: &routing.ConnectionLimit{Connections: 1}}))
	e.configure(func(g *routing.Gateway) { g.TrustedHops = 1 })
	e.route(routing.KindHTTPRoute, "web", under("/", e.httpService(t, "web", nil, nil)))
	// The proxy's idle connections do not count against its client.
	for range 2 {
		c := clientOf(t, e.address, false, nil)
		testenv.Eventually(t, "the client to be admitted", func() bool {
			return send(t, c, "GET http://a.test/", "X-Forwarded-For: 192.0.2.1").StatusCode == 200
		})
	}
}

// openEcho returns a connection that has reached an echo server, or nil if it was reset.
func openEcho(t *testing.T, address string) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return nil // The reset can come before Dial returns.
	}
	t.Cleanup(func() { conn.Close() })
	if !stillEchoes(t, conn) {
		return nil
	}
	return conn
}

func stillEchoes(t *testing.T, conn net.Conn) bool {
	t.Helper()
	conn.SetDeadline(time.Now().Add(time.Minute))
	io.WriteString(conn, "x")
	_, err := conn.Read(make([]byte, 1))
	if late, ok := err.(net.Error); ok && late.Timeout() {
		t.Fatal("the connection neither echoes nor ends")
	}
	return err == nil
}

func TestStreamsObeyTheFiltersOfAllScopes(t *testing.T) {
	db := routing.Listener{Name: "db", Protocol: routing.TCP}
	for scope, restrict := range map[string]func(*edge, routing.Backend, routing.Filter){
		"listener": func(e *edge, _ routing.Backend, f routing.Filter) { e.listen(listenerWith(db, f)) },
		"Service":  func(e *edge, b routing.Backend, f routing.Filter) { e.putRows(filtersRow(b.ServicePort, f)) },
		"rule": func(e *edge, b routing.Backend, f routing.Filter) {
			e.route(routing.KindTCPRoute, "db", routing.Rule{
				Backends: []routing.Backend{b}, Filters: []routing.Filter{f},
			})
		},
	} {
		t.Run(scope, func(t *testing.T) {
			e := newEdge(t, nil, db)
			b := e.service("echo", backend(t, echo))
			e.route(routing.KindTCPRoute, "db", routing.Rule{Backends: []routing.Backend{b}})
			for _, f := range []routing.Filter{notLoopback, {JWT: &routing.JWT{}}, {Respond: &routing.Respond{}}} {
				restrict(e, b, routing.Filter{HSTS: &routing.HSTS{}})
				open := openEcho(t, e.address)
				restrict(e, b, onlyLoopback)
				if open == nil || !stillEchoes(t, open) {
					t.Fatal("an admitted client was reset")
				}
				restrict(e, b, f)
				want(t, "the open connection works", stillEchoes(t, open), false)
				want(t, "a new connection works", openEcho(t, e.address) != nil, false)
			}

			restrict(e, b, routing.Filter{ConnectionLimit: &routing.ConnectionLimit{Connections: 1}})
			for range 2 {
				var open net.Conn
				testenv.Eventually(t, "the only connection to be admitted", func() bool {
					open = openEcho(t, e.address)
					return open != nil
				})
				want(t, "a second connection works", openEcho(t, e.address) != nil, false)
				open.Close()
			}
		})
	}
}
