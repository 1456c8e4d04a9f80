package l7

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

func TestGatewayForwardsRepeatedSlashes(t *testing.T) {
	e := newEdge(t, nil, plain)
	web := e.httpService(t, "web", nil, nil)
	other := e.httpService(t, "other", nil, nil)
	authorizer := e.httpService(t, "auth", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Checked", r.Header.Get("X-Original-URI"))
	}, nil)
	auth := routing.Filter{Auth: &routing.Auth{
		URL: "http://auth/", Backend: &authorizer, ResponseHeaders: []string{"X-Checked"},
	}}
	strip := routing.Filter{Rewrite: &routing.Rewrite{Path: &routing.PathEdit{Value: "/", Prefix: true}}}
	e.route(routing.KindHTTPRoute, "web", under("/", web), under("/login", web), under("/bucket", other),
		under("/s3", other, strip), under("/s3/admin", web), under("/private", web, auth),
		under("/moved", web, routing.Filter{Redirect: &routing.Redirect{Status: 301, Scheme: "https"}}))
	get := func(c *http.Transport, path string) string {
		o := send(t, c, "GET http://a.test"+path)
		return fmt.Sprint(o.StatusCode, " ", o.seen.Backend, " ", o.seen.URI,
			o.seen.Header.Get("X-Checked"), o.Header.Get("Location"))
	}
	for _, http2 := range []bool{false, true} {
		c := clientOf(t, e.address, http2, nil)
		for path, result := range map[string]string{
			"/bucket//key?a=//b":     "200 other /bucket//key?a=//b",
			"/bucket/a///%62//":      "200 other /bucket/a///b//",
			"//key":                  "200 web //key",
			"/s3/a//b?q":             "200 other /a//b?q",
			"/s3//key":               "200 other //key",
			"/moved//a":              "301  https://a.test/moved//a",
			"/login;jsessionid=AB":   "200 web /login;jsessionid=AB",
			"/private;jsessionid=AB": "400  ",
			// A backend could read each of these as another rule's path.
			"//bucket/key":    "200 other /bucket/key",
			"//host/private":  "200 web /host/private",
			"/s3//host/admin": "200 other /host/admin",
			"/s3//admin":      "200 web /s3/admin",
			"/bucket//../key": "200 web /key",
			"/private/a//b":   "200 web /private/a/b/private/a/b",
		} {
			want(t, path, get(c, path), result)
		}
	}
	guarded := plain
	guarded.Filters = []routing.Filter{auth}
	e.listen(guarded)
	want(t, "under a listener's authorizer",
		get(clientOf(t, e.address, false, nil), "/s3/a//b"), "200 other /a/b/s3/a/b")
}

func TestOrderedRouteInTheMesh(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		p, address := serveWith(t, defaultEngines, lb.AppUnknown, nil)
		<-p.acceptor.started
		a := p.httpService(t, "a", nil, nil)
		b := p.httpService(t, "b", nil, nil)
		starting := func(prefix string, to routing.Backend, edit routing.PathEdit) routing.Rule {
			rule := under(prefix, to, routing.Filter{Rewrite: &routing.Rewrite{Path: &edit}})
			rule.Matches[0].PathType = routing.StringPrefix
			rule.Domains = []string{"web*"}
			return rule
		}
		row := &routing.Route{
			ID:      routing.ID{Kind: routing.KindEnvoyConfig, Namespace: "shop", Name: "web"},
			Parents: []routing.Parent{{Service: routing.ServicePort{Service: webKey.Service, Port: webKey.Port}}},
			Ordered: true, KeepForwarded: true,
			Rules: []routing.Rule{
				starting("/cart", a, routing.PathEdit{Prefix: true, Value: "/v2/basket"}),
				starting("/cart/longer", b, routing.PathEdit{Value: "/"}),
				starting("/users/", b, routing.PathEdit{Pattern: `^/users/([0-9]+)`, Value: "/$1/profile"}),
			},
		}
		p.feed.apply([]state.Update{{Routing: &routing.Change{Route: row}}})
		c := clientOf(t, address, http2, nil)
		for url, result := range map[string]string{
			"web.shop/carts?q": "200 a /v2/baskets?q", "web.shop/cart/longer": "200 a /v2/basket/longer",
			"web:80/users/7/x?q": "200 b /7/profile/x?q", "web.shop/other": "404  ", "other/cart": "404  ",
		} {
			o := send(t, c, "GET http://"+url)
			want(t, url, fmt.Sprint(o.StatusCode, " ", o.seen.Backend, " ", o.seen.URI), result)
		}
		forwardedFor := func(headers ...string) string {
			return fmt.Sprint(send(t, c, "GET http://web.shop/cart", headers...).seen.Header["X-Forwarded-For"])
		}
		want(t, "X-Forwarded-For", forwardedFor()+forwardedFor("X-Forwarded-For: 192.0.2.1"), "[][192.0.2.1]")
	})
}

func TestRuleHash(t *testing.T) {
	f := newFleet(t, false)
	a := f.service("a", 4)
	f.route(routing.KindIngress, routing.Rule{Backends: []routing.Backend{a}, Hash: []routing.HashSource{
		{Header: "x-user", Terminal: true}, {Query: "user", Terminal: true}, {Cookie: "s", CookieTTL: new(time.Hour)},
	}})
	used := map[string]bool{}
	for user := range 40 {
		header := fmt.Sprint("X-User: ", user)
		v := &visitor{f: f}
		pod := v.get("/", header)
		used[pod] = true
		want(t, "on the other node", v.get("/?user=other", header), pod)
		want(t, "by query", v.get(fmt.Sprint("/?user=", user)), pod)
		want(t, "a cookie after a terminal input", v.cookie, "")
	}
	if len(used) < 2 {
		t.Errorf("40 users all got the pod %v", used)
	}
	v := &visitor{f: f}
	v.get("/")
	want(t, "the new cookie's Max-Age", v.issued.MaxAge, 3600)
	want(t, "moves with that cookie", movedSessions([]*visitor{v, v, v}), 0)
}

func TestRouteEjectsByItself(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		f := newFleet(t, http2)
		ordinary := f.service("a", 2)
		f.pods["a0"].status.Store(500)
		put := func(rules ...routing.Rule) {
			strict := ordinary
			strict.Balancing = &routing.Balancing{
				Outliers: &routing.Outliers{Errors: 3, Base: time.Hour, MaxPercent: 50},
			}
			f.route(routing.KindHTTPRoute, append(rules, under("/strict", strict), under("/", ordinary))...)
		}
		failures := func(path string) (n int) {
			for range 20 {
				if send(t, f.clients[0], "GET http://a.test"+path).StatusCode == 500 {
					n++
				}
			}
			return n
		}
		put()
		// An attempt ends after its response is sent, so one more may start meanwhile.
		if n := failures("/strict"); n < 3 || n > 5 {
			t.Errorf("%d requests failed before the ejection, want 3", n)
		}
		want(t, "failures of another rule, until the Service's own ejection", failures("/"), 5)
		put(under("/new", ordinary))
		f.addPod("a", "a2", "east")
		f.options("a", lb.DefaultL7Options())
		want(t, "failures after unrelated changes", failures("/strict"), 0)
		f.route(routing.KindHTTPRoute, under("/", ordinary))
		put()
		if failures("/strict") == 0 {
			t.Error("the ejection has outlived its rule")
		}
	})
}

func TestRouteCircuitBreakers(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		e := newEdge(t, nil, plain)
		arrived := make(chan struct{})
		release := make(chan struct{})
		finish := sync.OnceFunc(func() { close(release) })
		defer finish()
		var attempts sync.Map
		web := e.httpService(t, "web", func(w http.ResponseWriter, r *http.Request) {
			if _, again := attempts.LoadOrStore(r.URL.Path, true); !again && strings.Contains(r.URL.Path, "flaky") {
				w.WriteHeader(http.StatusConflict)
			} else if strings.Contains(r.URL.Path, "slow") {
				arrived <- struct{}{}
				<-release
			}
		}, nil)
		limited := web
		limited.Balancing = &routing.Balancing{MaxRequests: 3, MaxRetries: 1}
		rule := under("/limited", limited)
		rule.Retry = &routing.Retry{Attempts: 1, Codes: []int{http.StatusConflict}}
		e.route(routing.KindHTTPRoute, "web", rule, under("/", web))
		c := clientOf(t, e.address, http2, nil)
		status := func(path string) int { return send(t, c, "GET http://a.test"+path).StatusCode }
		var slow sync.WaitGroup
		hold := func(path string) {
			slow.Go(func() {
				if response, err := (&http.Client{Transport: c}).Get("http://a.test" + path); err == nil {
					response.Body.Close()
				}
			})
			<-arrived
		}
		inFlight := func(n int) {
			port, _ := e.table.Port(web.Key(l4.TCP, lb.IPv4))
			testenv.Eventually(t, "attempts have ended", func() bool { return port.Endpoints()[0].InFlight() == n })
		}
		hold("/limited/flaky-slow")
		want(t, "a second retry", status("/limited/flaky"), http.StatusConflict)
		inFlight(1)
		hold("/limited/slow")
		hold("/limited/slow")
		want(t, "a fourth request", status("/limited"), http.StatusServiceUnavailable)
		want(t, "another rule", status("/"), http.StatusOK)
		finish()
		slow.Wait()
		n := 0
		testenv.Eventually(t, "requests are admitted and retried again", func() bool {
			n++
			return status(fmt.Sprint("/limited/flaky", n)) == http.StatusOK
		})
	})
}

func TestExternalNameBackends(t *testing.T) {
	e := newEdge(t, nil, plain)
	pair := newKeyPair(t, "api", "api.example")
	own := e.certificate("gateway")
	e.configure(func(g *routing.Gateway) { g.ClientCertificate = own.ID })
	server := httptest.NewUnstartedServer(reporter("outside"))
	server.TLS = &tls.Config{Certificates: []tls.Certificate{pair.tls}, ClientAuth: tls.RequestClientCert}
	server.StartTLS()
	defer server.Close()
	at := addr(t, server.Listener.Addr().String())

	var lookups atomic.Int32
	names := &e.filters.Names
	names.NodeLocal = func(netip.Addr) bool { return false } // The test's server is on the loopback interface.
	names.Lookup = func(_ context.Context, host string) ([]netip.Addr, error) {
		switch host {
		case "api.example":
			lookups.Add(1)
			return []netip.Addr{at.Addr()}, nil
		case "broken.example":
			return nil, errors.New("server failure")
		}
		return nil, &net.DNSError{IsNotFound: true}
	}
	external := func(host string) routing.Backend {
		return routing.Backend{
			ServicePort: fleetPort("alias"), Weight: 1, External: fmt.Sprint(host, ":", at.Port()),
			TLS: &routing.BackendTLS{CAs: pair.Chain},
		}
	}
	vhost := routing.Filter{Rewrite: &routing.Rewrite{Hostname: "api.example"}}
	started := time.Now()
	for _, http2 := range []bool{false, true} {
		e.route(routing.KindHTTPRoute, "web", under("/", external("api.example")),
			under("/vhost", external("api.example"), vhost),
			under("/missing", external("missing.example")), under("/broken", external("broken.example")))
		c := clientOf(t, e.address, http2, nil)
		for path, result := range map[string]string{
			"/": "200 outside a.test", "/vhost": "200 outside api.example", "/missing": "503  ", "/broken": "503  ",
		} {
			o := send(t, c, "GET http://a.test"+path)
			want(t, path, fmt.Sprint(o.StatusCode, " ", o.seen.Backend, " ", o.seen.Host), result)
			want(t, "client certificate", o.seen.Client, "")
		}
	}
	if n := int(lookups.Load()); n > 1+int(time.Since(started)/(10*time.Second)) {
		t.Errorf("four requests and a change of the route took %d lookups", n)
	}
}
