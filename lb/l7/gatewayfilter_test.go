package l7

import (
	"bytes"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/lb"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

var plain = routing.Listener{Name: "web", Protocol: routing.HTTP}

func TestGatewayRewritesAndRedirects(t *testing.T) {
	e := newEdge(t, nil, plain)
	web := e.httpService(t, "web", nil, nil)
	rewrite := func(edit routing.PathEdit) routing.Filter {
		return routing.Filter{Rewrite: &routing.Rewrite{Path: &edit}}
	}
	redirect := func(r routing.Redirect) routing.Filter { return routing.Filter{Redirect: &r} }
	captures := under("/app(.*)", web, rewrite(routing.PathEdit{Value: "/static/$1", Captures: true}))
	captures.Matches[0].PathType = routing.RegexPrefix
	closed := under("/closed", web)
	closed.Closed = &routing.Closed{Status: 503}
	e.route(routing.KindHTTPRoute, "web", captures, closed,
		under("/same", web), under("/strip/", web, rewrite(routing.PathEdit{Value: "/", Prefix: true})),
		under("/old", web, rewrite(routing.PathEdit{Value: "/new/", Prefix: true})),
		under("/full", web, rewrite(routing.PathEdit{Value: "/one"})),
		under("/host", web, redirect(routing.Redirect{Status: 301, Hostname: "b.test"})),
		under("/scheme", web, redirect(routing.Redirect{Status: 308, Scheme: "https"})),
		under("/port", web, redirect(routing.Redirect{
			Status: 302, Port: 80, Path: &routing.PathEdit{Value: "/p", Prefix: true},
		})),
		under("/invalid", routing.Backend{Weight: 1, Invalid: "not granted"}), under("/future", web, routing.Filter{}),
		under("/absent", routing.Backend{Weight: 1, Port: "80"}), routing.Rule{
			Matches: []routing.Match{{Path: "/none"}},
		},
	)
	bothVersions(t, func(t *testing.T, http2 bool) {
		c := clientOf(t, e.address, http2, nil)
		for path, result := range map[string]string{
			"/same/a%2Fb?x=%20": "200 /same/a%2Fb?x=%20", "/x/../same//%61?": "200 /same/a?",
			"/same%2F..%2Fclosed": "404 ", "/same/..%2Fclosed": "400 ",
			"/strip": "200 /", "/strip/a?q": "200 /a?q", "/old": "200 /new", "/old/a/": "200 /new/a/",
			"/full/a?q=1": "200 /one?q=1",
			"/APP/a.js":   "200 /static/a.js", "/app../secret": "400 ",
			"/host/a?q": "301 http://b.test:8443/host/a?q", "/scheme": "308 https://a.test/scheme",
			"/port/a": "302 http://a.test/p/a",
			"/other":  "404 ", "/invalid": "500 ", "/none": "500 ", "/future": "500 ", "/absent": "503 ",
			"/closed": "503 ",
		} {
			o := send(t, c, "GET http://a.test:8443"+path)
			want(t, path, fmt.Sprint(o.StatusCode, " ", o.seen.URI, o.Header.Get("Location")), result)
		}
	})
}

func TestGatewayTrustsOnlyConfiguredHops(t *testing.T) {
	e := newEdge(t, nil, plain)
	web := e.httpService(t, "web", nil, nil)
	e.route(routing.KindIngress, "web", under("/", web), under("/office", web, routing.Filter{
		Sources: &routing.Sources{Allow: cidrs("192.0.2.0/24")},
	}))
	c := clientOf(t, e.address, false, nil)
	claims := []string{
		"X-Forwarded-For: 192.0.2.1, 203.0.113.9", "X-Forwarded-For: 10.0.0.1:99", "X-Forwarded-Proto: https",
		"Forwarded: for=a", "X-Real-IP: 192.0.2.1",
	}
	for name, tc := range map[string]struct {
		trust  func(*routing.Gateway)
		seen   string
		office int
	}{
		"nobody":      {func(*routing.Gateway) {}, "[127.0.0.1] http 127.0.0.1 ", 403},
		"other CIDRs": {func(g *routing.Gateway) { g.TrustedProxies = cidrs("10.0.0.0/8") }, "[127.0.0.1] http 127.0.0.1 ", 403},
		"CIDRs":       {func(g *routing.Gateway) { g.TrustedProxies = cidrs("127.0.0.0/8", "10.0.0.0/8") }, "[203.0.113.9, 10.0.0.1, 127.0.0.1] https 203.0.113.9 for=a", 403},
		"three hops":  {func(g *routing.Gateway) { g.TrustedHops = 3 }, "[192.0.2.1, 203.0.113.9, 10.0.0.1, 127.0.0.1] https 192.0.2.1 for=a", 200},
	} {
		e.configure(tc.trust)
		h := send(t, c, "GET http://a.test/", claims...).seen.Header
		want(t, name, fmt.Sprint(h["X-Forwarded-For"], " ", h.Get("X-Forwarded-Proto"), " ", h.Get("X-Real-Ip"), " ",
			h.Get("Forwarded")), tc.seen)
		want(t, name+", source range", send(t, c, "GET http://a.test/office", claims...).StatusCode, tc.office)
	}
}

func TestGatewaySplitsAndKeepsSessions(t *testing.T) {
	e := newEdge(t, nil, plain)
	a := e.httpService(t, "a", nil, nil)
	b := e.httpService(t, "b", nil, nil)
	c := clientOf(t, e.address, false, nil)
	share := func(headers ...string) (toB int) {
		for range 100 {
			if send(t, c, "GET http://a.test/", headers...).seen.Backend == "b" {
				toB++
			}
		}
		return toB
	}
	a.Weight = 9
	split := routing.Rule{Backends: []routing.Backend{a, {Invalid: "no weight"}, b}}
	e.route(routing.KindIngress, "web", split)
	if n := share(); n < 8 || n > 12 {
		t.Errorf("a weight of 1 in 10 got %d of 100 requests", n)
	}

	split.Session = &routing.Session{Cookie: "route", MaxAge: time.Hour}
	e.route(routing.KindIngress, "web", split)
	first := send(t, c, "GET http://a.test/")
	cookie := first.Cookies()[0]
	want(t, "session", share("Cookie: other=1", "Cookie: x=y; route="+cookie.Value),
		map[string]int{"a": 0, "b": 100}[first.seen.Backend])
	want(t, "Max-Age", cookie.MaxAge, 3600)

	e.route(routing.KindIngress, "web", routing.Rule{Backends: []routing.Backend{a}},
		routing.Rule{
			Backends: []routing.Backend{b},
			Canary:   &routing.Canary{Header: "canary", Cookie: "beta", Weight: 1, Total: 4},
		})
	want(t, "canary by header", share("Canary: always", "Cookie: beta=never"), 100)
	want(t, "canary by cookie", share("Canary: maybe", "Cookie: beta=never"), 0)
	if n := share(); n < 23 || n > 27 {
		t.Errorf("a canary with a quarter got %d of 100 requests", n)
	}
}

func TestGatewayCORS(t *testing.T) {
	e := newEdge(t, nil, plain)
	web := e.httpService(t, "web", nil, nil)
	e.route(routing.KindHTTPRoute, "web",
		under("/", web, routing.Filter{CORS: &routing.CORS{
			Origins: []string{"https://*.a.test:443"}, Methods: []string{"*"}, Headers: []string{"x-a", "x-b"},
			Credentials: true, MaxAge: 7,
		}}),
		under("/public", web, routing.Filter{CORS: &routing.CORS{Origins: []string{"*"}}}))
	c := clientOf(t, e.address, false, nil)
	for _, tc := range []struct{ request, origin, result string }{
		{"OPTIONS /", "https://x.y.a.test", "204 https://x.y.a.test true PUT x-a, x-b 7"},
		{"GET /", "https://x.a.test", "200 https://x.a.test true"},
		{"OPTIONS /", "https://xa.test", "204"},
		{"GET /", "https://a.test", "200"},
		{"GET /", "http://x.a.test", "200"},
		{"GET /", "https://x.a.test:444", "200"},
		{"GET /public", "https://any.test", "200 *"},
	} {
		o := send(t, c, strings.Replace(tc.request, " ", " http://a.test", 1), "Origin: "+tc.origin,
			"Access-Control-Request-Method: PUT")
		got := fmt.Sprint(o.StatusCode)
		for _, name := range []string{
			"Allow-Origin", "Allow-Credentials", "Allow-Methods", "Allow-Headers", "Max-Age",
		} {
			got += " " + o.Header.Get("Access-Control-"+name)
		}
		want(t, tc.request+" from "+tc.origin, strings.TrimSpace(got), tc.result)
		want(t, "Vary", o.Header.Get("Vary"), "Origin")
	}
}

func TestGatewayRateLimitOutlivesRouteChanges(t *testing.T) {
	e := newEdge(t, nil, plain)
	e.configure(func(g *routing.Gateway) { g.TrustedHops = 1 })
	web := e.httpService(t, "web", nil, nil)
	c := clientOf(t, e.address, false, nil)
	statuses := func(client string) (all string) {
		for range 4 {
			e.route(routing.KindIngress, "web", under("/", web, routing.Filter{RateLimit: &routing.RateLimit{
				Requests: 1, Per: time.Hour, Burst: 2, Status: 503, Exempt: cidrs("10.0.0.0/8"),
			}}))
			all += fmt.Sprint(send(t, c, "GET http://a.test/", "X-Forwarded-For: "+client).StatusCode, " ")
		}
		return all
	}
	want(t, "a client", statuses("192.0.2.1"), "200 200 200 503 ")
	want(t, "another", statuses("2001:db8::1"), "200 200 200 503 ")
	want(t, "its neighbor", statuses("2001:db8::2"), "503 503 503 503 ")
	want(t, "an exempt one", statuses("10.0.0.1"), "200 200 200 200 ")
}

func TestGatewayAsksForAuthorization(t *testing.T) {
	e := newEdge(t, nil, plain)
	web := e.httpService(t, "web", nil, nil)
	allow := func(w http.ResponseWriter, r *http.Request) {
		switch r.Header.Get("Authorization") {
		case "alice":
			w.Header().Set("X-User", "alice at "+r.Header.Get("X-Original-URL")+" by "+r.RequestURI)
		case "anonymous":
		case "crash":
			w.WriteHeader(http.StatusBadGateway)
		default:
			w.Header().Set("WWW-Authenticate", "Bearer")
			w.WriteHeader(http.StatusUnauthorized)
		}
	}
	server := e.httpService(t, "auth", allow, nil)
	onNode := httptest.NewServer(http.HandlerFunc(allow))
	defer onNode.Close()
	auth := func(a routing.Auth) routing.Filter { return routing.Filter{Auth: &a} }
	e.route(routing.KindIngress, "web",
		under("/", web, auth(routing.Auth{
			URL: "http://auth.shop.svc/check?h=$host", Backend: &server, ResponseHeaders: []string{"X-User"},
		})),
		under("/page", web, auth(routing.Auth{
			URL: "http://auth/", Backend: &server, SignIn: "https://$host/login?rd=$escaped_request_uri",
		})),
		under("/node", web, auth(routing.Auth{URL: onNode.URL})),
		under("/missing", web, auth(routing.Auth{
			URL: "http://auth/", Backend: &routing.Backend{Invalid: "no Service"},
		})))
	bothVersions(t, func(t *testing.T, http2 bool) {
		c := clientOf(t, e.address, http2, nil)
		for _, tc := range []struct{ path, user, result string }{
			{"/a/../b?c", "alice", "200 body alice at http://a.test/b?c by /check?h=a.test"},
			{"/", "anonymous", "200 body "},
			{"/", "mallory", "401  Bearer"},
			{"/", "crash", "500  "},
			{"/page?a=b", "", "302  https://a.test/login?rd=%2Fpage%3Fa%3Db"},
			{"/node", "alice", "500  "},
			{"/missing", "alice", "500  "},
		} {
			o := send(t, c, "POST http://a.test"+tc.path+" body", "Authorization: "+tc.user, "X-User: root",
				"X_User: root")
			got := o.seen.Header.Get("X-User") + o.seen.Header.Get("X_User") +
				o.Header.Get("WWW-Authenticate") + o.Header.Get("Location")
			want(t, tc.path+" as "+tc.user, fmt.Sprint(o.StatusCode, " ", o.seen.Body, " ", got), tc.result)
		}
	})
}

func TestGatewayKeepsCachingHeadersOffErrors(t *testing.T) {
	e := newEdge(t, nil, plain)
	web := e.httpService(t, "web", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/error" {
			w.WriteHeader(http.StatusInternalServerError)
		}
	}, nil)
	caching := routing.Filter{ResponseHeaders: &routing.HeaderEdit{
		Add: []routing.Header{{Name: "cache-control", Value: "max-age=9"}}, IfSuccessful: true,
	}}
	denial := routing.Filter{Respond: &routing.Respond{Status: http.StatusForbidden}}
	e.route(routing.KindHTTPRoute, "web", under("/", web, caching), under("/denied", web, caching, denial))

	bothVersions(t, func(t *testing.T, http2 bool) {
		c := clientOf(t, e.address, http2, nil)
		for path, wanted := range map[string]string{"/": "max-age=9", "/error": "", "/denied": ""} {
			want(t, path, send(t, c, "GET http://a.test"+path).Header.Get("Cache-Control"), wanted)
		}
	})
}

func TestGatewayMirrorsWithoutWaiting(t *testing.T) {
	e := newEdge(t, nil, plain)
	copies := make(chan seen, 8)
	release := make(chan struct{})
	defer close(release)
	shadow := e.httpService(t, "shadow", func(_ http.ResponseWriter, r *http.Request) {
		copies <- describe("shadow", r)
		<-release
	}, nil)
	e.route(routing.KindHTTPRoute, "web", under("/", e.httpService(t, "web", nil, nil),
		routing.Filter{Mirror: &routing.Mirror{Backend: shadow, Numerator: 1, Denominator: 1}},
		routing.Filter{Mirror: &routing.Mirror{Backend: shadow, Numerator: 0, Denominator: 100}},
		routing.Filter{RequestHeaders: &routing.HeaderEdit{
			Set: []routing.Header{{Name: "X-Set", Value: "1"}}, Remove: []string{"X-Secret"},
		}}))
	bothVersions(t, func(t *testing.T, http2 bool) {
		c := clientOf(t, e.address, http2, nil)
		large := strings.Repeat("x", 2<<20)
		want(t, "a body beyond the limit", len(send(t, c, "PUT http://a.test/large "+large).seen.Body), len(large))
		for _, line := range []string{"GET http://a.test/a?b", "POST http://a.test/c text"} {
			original, copied := send(t, c, line, "X-Secret: 1").seen, <-copies
			want(t, line, fmt.Sprint(copied.Host, copied.URI, copied.Body, copied.Header["X-Set"],
				copied.Header["X-Secret"]), fmt.Sprint(original.Host, original.URI, original.Body,
				[]string{"1"}, []string{}))
		}
	})
}

type lockedBuffer struct {
	sync.Mutex
	text bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.Lock()
	defer b.Unlock()
	return b.text.Write(p)
}

func (r *running) metricsText() string {
	w := httptest.NewRecorder()
	r.admin.handler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	return w.Body.String()
}

func TestGatewayReportsByRoute(t *testing.T) {
	var log lockedBuffer
	e := newEdge(t, func(c *Config) {
		c.AccessLog = 100
		c.Log = slog.New(slog.NewTextHandler(&log, nil))
	}, plain)
	web := e.httpService(t, "web", nil, nil)
	c := clientOf(t, e.address, false, nil)
	for range 2 {
		e.route(routing.KindHTTPRoute, "web", under("/a", web))
		send(t, c, "GET http://a.test/a?token=secret")
		// On one connection, a request is recorded before the next is read.
		send(t, c, "GET http://a.test/other")
	}
	served := `causeway_gateway_requests_total{backend_cluster="west",code="200",gateway="Gateway/infra/edge",route="HTTPRoute/shop/web",rule="/a"} 2`
	for _, line := range []string{served, `code="404",gateway="Gateway/infra/edge",route="",rule=""}`} {
		if metrics := e.metricsText(); !strings.Contains(metrics, line) {
			t.Errorf("no %s in:\n%s", line, metrics)
		}
	}
	log.Lock()
	if text := log.text.String(); !strings.Contains(text, "route=HTTPRoute/shop/web rule=/a") ||
		strings.Contains(text, "secret") {
		t.Errorf("access log: %s", text)
	}
	log.Unlock()

	// A route that a full state does not name is gone, with its metrics.
	e.feed.apply([]state.Update{{Reset: true}})
	want(t, "during a resync", send(t, c, "GET http://a.test/a").StatusCode, 200)
	e.configure(func(*routing.Gateway) {})
	e.listen(plain)
	e.feed.apply([]state.Update{{Synced: true}})
	want(t, "after it", send(t, c, "GET http://a.test/a").StatusCode, 404)
	want(t, "metrics of a deleted route", strings.Contains(e.metricsText(), "shop/web"), false)
}

// A route reaches clients that were connected before it, and a consumer route
// only those of its namespace.
func TestMeshRoutes(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		own := httptest.NewUnstartedServer(reporter("own"))
		own.Config.Protocols = clientOf(t, "", http2, nil).Protocols
		own.Start()
		defer own.Close()
		p, address := serveWith(t, defaultEngines, lb.AppUnknown, nil, addr(t, own.Listener.Addr().String()))
		<-p.acceptor.started
		p.feed.apply([]state.Update{{Client: &state.Client{Address: addr(t, address).Addr(), Endpoint: "buyers/pod"}}})
		route := func(name, clients string) routing.Change {
			return routing.Change{Route: &routing.Route{
				ID: routing.ID{Kind: routing.KindHTTPRoute, Namespace: "shop", Name: name},
				Parents: []routing.Parent{{
					Service: routing.ServicePort{Service: webKey.Service, Port: webKey.Port}, Clients: clients,
				}},
				Rules: []routing.Rule{under("/api", p.httpService(t, name, nil, nil))},
			}}
		}
		put := func(c routing.Change) { p.feed.apply([]state.Update{{Routing: &c}}) }
		c := clientOf(t, address, http2, nil)
		backend := func() string { return send(t, c, "GET http://web/api").seen.Backend }
		want(t, "without routes", backend(), "own")

		producer := route("producer", "")
		put(producer)
		for until := time.Now().Add(time.Minute); backend() != "producer"; {
			if time.Now().After(until) {
				t.Fatal("the open connection never got the route")
			}
		}
		want(t, "no rule", send(t, c, "GET http://web/else").StatusCode, 404)
		want(t, "forwarded", send(t, c, "GET http://web/api", "X-Forwarded-For: a").seen.Header.Get("X-Forwarded-For"),
			"a, 127.0.0.1")
		put(route("others", "sellers"))
		want(t, "another namespace's route", backend(), "producer")
		put(routing.Change{Gone: new(producer.Key())})
		want(t, "only another namespace's route", backend(), "own")
		put(route("consumer", "buyers"))
		want(t, "the own namespace's route", backend(), "consumer")
	})
}

func TestLinkLocalClientsAreInTheirCIDR(t *testing.T) {
	client := addrPort(&net.TCPAddr{IP: net.ParseIP("fe80::1"), Zone: "eth0", Port: 1})
	want(t, "fe80::/10 contains the client", cidrs("fe80::/10")[0].Contains(client.Addr()), true)
}
