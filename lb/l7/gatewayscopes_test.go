package l7

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/lb"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

var (
	onlyLoopback = routing.Filter{Sources: &routing.Sources{Allow: cidrs("127.0.0.0/8")}}
	notLoopback  = routing.Filter{Sources: &routing.Sources{Deny: cidrs("127.0.0.0/8")}}
)

func listenerWith(l routing.Listener, filters ...routing.Filter) routing.Listener {
	l.Filters = filters
	return l
}

func filtersRow(port routing.ServicePort, filters ...routing.Filter) *routing.Route {
	return &routing.Route{
		ID:      routing.ID{Kind: routing.KindRoutePolicy, Namespace: "shop", Name: port.Service.Name},
		Parents: []routing.Parent{{Service: port}}, Filters: filters,
	}
}

func (r *running) putRows(rows ...*routing.Route) {
	for _, row := range rows {
		r.feed.apply([]state.Update{{Routing: &routing.Change{Route: row}}})
	}
}

// doorman returns a filter that admits the requests with the header "Key: KEY" for
// any path but /admin, and the number of requests that it has checked.
func (r *running) doorman(t *testing.T, key string) (routing.Filter, *atomic.Int32) {
	asked := new(atomic.Int32)
	server := r.httpService(t, "doorman-"+key, func(w http.ResponseWriter, r *http.Request) {
		asked.Add(1)
		if r.Header.Get("X-Original-Uri") == "/admin" || !strings.Contains(r.Header.Get("Key"), key) {
			w.WriteHeader(http.StatusUnauthorized)
		}
		w.Header().Set("X-User", "checked")
	}, nil)
	return routing.Filter{Auth: &routing.Auth{
		URL: "http://doorman/", Backend: &server, ResponseHeaders: []string{"X-User"},
	}}, asked
}

// hourly admits n requests.
func hourly(n int) *routing.RateLimit {
	return &routing.RateLimit{Requests: 1, Per: time.Hour, Burst: n - 1}
}

func statusesOf(t *testing.T, c http.RoundTripper, n int, line string, headers ...string) string {
	t.Helper()
	var all []int
	for range n {
		all = append(all, send(t, c, line, headers...).StatusCode)
	}
	return strings.Trim(fmt.Sprint(all), "[]")
}

func TestAccessControlsOfAllScopesAccumulate(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		e := newEdge(t, nil, plain)
		web := e.httpService(t, "web", nil, nil)
		ofGateway, gatewayAsked := e.doorman(t, "g")
		ofRule, _ := e.doorman(t, "r")
		ofService, serviceAsked := e.doorman(t, "s")
		closed := under("/closed", web)
		closed.Closed = &routing.Closed{Status: 503}
		e.route(routing.KindHTTPRoute, "web", under("/app", web, ofRule), under("/open", web, onlyLoopback), closed)
		c := clientOf(t, e.address, http2, nil)
		want(t, "at first", send(t, c, "GET http://a.test/open").StatusCode, 200)

		// The connection is open already.
		e.listen(listenerWith(plain, ofGateway))
		e.putRows(filtersRow(web.ServicePort, ofService))
		for request, status := range map[string]int{
			"/app grs": 200, "/app rs": 401, "/app gs": 401, "/app gr": 401, "/open s": 401, "/open g": 401,
			"/none -": 401, "/none g": 404, "/closed -": 401, "/closed g": 503,
		} {
			path, keys, _ := strings.Cut(request, " ")
			want(t, request, send(t, c, "GET http://a.test"+path, "Key: "+keys).StatusCode, status)
		}
		want(t, "the gateway's checks", gatewayAsked.Load(), 10)
		want(t, "the Service's checks", serviceAsked.Load(), 3)
	})
}

func TestTheMostSpecificSettingWins(t *testing.T) {
	e := newEdge(t, nil)
	pair := e.certificate("a", "a.test")
	hsts := func(value string) routing.Filter { return routing.Filter{HSTS: &routing.HSTS{Value: value}} }
	id := routing.Filter{RequestID: &routing.RequestID{Header: "x-id", Respond: true}}
	web := e.httpService(t, "web", nil, nil)
	other := e.httpService(t, "other", nil, nil)
	split := under("/split", web)
	split.Backends = append(split.Backends, routing.Backend{ServicePort: other.ServicePort})
	e.route(routing.KindHTTPRoute, "web", under("/rule", web, hsts("rule")), under("/service", web),
		under("/gateway", other), split)
	e.putRows(filtersRow(web.ServicePort, hsts("service")))
	bothVersions(t, func(t *testing.T, http2 bool) {
		c := clientOf(t, e.address, http2, trusting(pair))
		result := func(path string) string {
			o := send(t, c, "GET https://a.test"+path)
			return fmt.Sprint(o.StatusCode, o.Header["Strict-Transport-Security"], len(o.Header.Get("X-Id")))
		}
		e.listen(listenerWith(https("web", "", pair), onlyLoopback, hsts("gateway"), id))
		for path, setting := range map[string]string{
			"/rule": "200 [rule] 32", "/service": "200 [service] 32", "/split": "200 [service] 32",
			"/gateway": "200 [gateway] 32", "/none": "404 [gateway] 32",
		} {
			want(t, path, result(path), setting)
		}
		e.listen(listenerWith(https("web", "", pair), notLoopback, hsts("gateway"), id))
		for _, scope := range []string{"rule", "service", "gateway"} {
			want(t, "rejected, "+scope, result("/"+scope), "403 ["+scope+"] 32")
		}
	})
	e.listen(listenerWith(plain, hsts("gateway")))
	o := send(t, clientOf(t, e.address, false, nil), "GET http://a.test/rule")
	want(t, "over plain HTTP", o.Header.Get("Strict-Transport-Security"), "")
}

func TestRequestIDFilter(t *testing.T) {
	e := newEdge(t, nil, plain)
	web := e.httpService(t, "web", nil, nil)
	rules := []routing.Rule{
		under("/keep", web, routing.Filter{RequestID: &routing.RequestID{Header: "x-request-id", Respond: true}}),
		under("/replace", web, routing.Filter{RequestID: &routing.RequestID{Header: "x-request-id", Replace: true}}),
	}
	for _, kind := range []string{routing.KindHTTPRoute, routing.KindIngress} {
		e.route(kind, "web", rules...)
		bothVersions(t, func(t *testing.T, http2 bool) {
			c := clientOf(t, e.address, http2, nil)
			ids := func(path string, headers ...string) (backend, client string) {
				o := send(t, c, "GET http://a.test"+path, headers...)
				return strings.Join(o.seen.Header["X-Request-Id"], ","), o.Header.Get("X-Request-Id")
			}
			if backend, client := ids("/keep", "X-Request-ID: mine"); backend != "mine" || client != "mine" {
				t.Errorf("the client's ID became %q and %q", backend, client)
			}
			long := "X-Request-ID: " + strings.Repeat("x", 201)
			for _, sent := range []string{"Other: 1", "X-Request-ID: a b", long} {
				if backend, client := ids("/keep", sent); len(backend) != 32 || client != backend {
					t.Errorf("with %.20q, the IDs are %q and %q", sent, backend, client)
				}
			}
			if backend, client := ids("/replace", "X-Request-ID: mine"); len(backend) != 32 || client != "" {
				t.Errorf("the replaced IDs are %q and %q", backend, client)
			}
		})
		e.put(routing.Change{Gone: &routing.Key{
			Table: routing.Routes, ID: routing.ID{Kind: kind, Namespace: "shop", Name: "web"},
		}})
	}
}

func TestRespondFilter(t *testing.T) {
	e := newEdge(t, nil, plain)
	respond := func(path string, r routing.Respond) routing.Rule {
		return routing.Rule{Matches: []routing.Match{{Path: path}}, Filters: []routing.Filter{{Respond: &r}}}
	}
	e.route(routing.KindHTTPRoute, "web",
		respond("/page", routing.Respond{Status: 200, ContentType: "text/html", Body: "<p>hi"}),
		respond("/empty", routing.Respond{Status: 503}), respond("/interim", routing.Respond{Status: 101}))
	bothVersions(t, func(t *testing.T, http2 bool) {
		c := &http.Client{Transport: clientOf(t, e.address, http2, nil)}
		for path, result := range map[string]string{
			"/page": "200 <p>hi", "/empty": "503 ", "/interim": "500 route is invalid\n",
		} {
			response, err := c.Get("http://a.test" + path)
			if err != nil {
				t.Fatal(err)
			}
			body, _ := io.ReadAll(response.Body)
			response.Body.Close()
			want(t, path, fmt.Sprint(response.StatusCode, " ", string(body)), result)
			if path == "/page" {
				want(t, "type", fmt.Sprint(response.Header["Content-Type"]), "[text/html]")
			}
		}
	})
}

func TestPreflightsAndRedirectsToHTTPSNeedNoCredentials(t *testing.T) {
	e := newEdge(t, nil)
	web := e.httpService(t, "web", nil, nil)
	login, _ := e.doorman(t, "g")
	cors := routing.Filter{CORS: &routing.CORS{Origins: []string{"https://app.test"}}}
	secure := routing.Filter{Redirect: &routing.Redirect{Status: 301, Scheme: "https"}}
	page := routing.Filter{Respond: &routing.Respond{Status: 200, Body: "secret"}}
	e.route(routing.KindHTTPRoute, "web", under("/api", web, cors), under("/secure", web, secure),
		under("/both", web, login, secure), under("/page", web, page, cors, secure), under("/plain", web),
		under("/moved", web, routing.Filter{Redirect: &routing.Redirect{Status: 302, Hostname: "secret.test"}}))
	preflight := []string{"Origin: https://app.test", "Access-Control-Request-Method: PUT"}
	bothVersions(t, func(t *testing.T, http2 bool) {
		c := clientOf(t, e.address, http2, nil)
		e.listen(listenerWith(plain, login))
		for line, result := range map[string]string{
			"OPTIONS /api": "204 https://app.test", "PUT /api": "401 https://app.test", "OPTIONS /plain": "401 ",
			"GET /secure": "301 ", "GET /both": "301 ", "GET /moved": "401 ", "OPTIONS /page": "401 ",
		} {
			o := send(t, c, strings.Replace(line, " ", " http://a.test", 1), preflight...)
			want(t, line, fmt.Sprint(o.StatusCode, " ", o.Header.Get("Access-Control-Allow-Origin")), result)
		}
		want(t, "OPTIONS that is no preflight", send(t, c, "OPTIONS http://a.test/api").StatusCode, 401)

		e.listen(listenerWith(plain, login, page))
		want(t, "a page behind the login", send(t, c, "GET http://a.test/secure").StatusCode, 301)
		e.listen(listenerWith(plain, login, notLoopback))
		want(t, "redirect, source", send(t, c, "GET http://a.test/secure").StatusCode, 403)
		want(t, "preflight, source", send(t, c, "OPTIONS http://a.test/api", preflight...).StatusCode, 403)
	})
}

func TestRoutesCannotBypassAServicesFilters(t *testing.T) {
	e := newEdge(t, nil, plain)
	var reached atomic.Int32
	vault := e.httpService(t, "vault", func(w http.ResponseWriter, r *http.Request) {
		reached.Add(1)
		reporter("vault")(w, r)
	}, nil)
	web := e.httpService(t, "web", nil, nil)
	login, _ := e.doorman(t, "s")
	e.putRows(filtersRow(vault.ServicePort, login))
	canary := under("/canary", vault)
	canary.Canary = &routing.Canary{Weight: 100}
	e.route(routing.KindIngress, "web", under("/canary", web), canary,
		under("/rewrite", vault, routing.Filter{Rewrite: &routing.Rewrite{Path: &routing.PathEdit{Value: "/admin"}}}),
		under("/forge", vault, routing.Filter{RequestHeaders: &routing.HeaderEdit{
			Set: []routing.Header{{Name: "X-User", Value: "root"}},
		}}),
		under("/mirror", web, routing.Filter{Mirror: &routing.Mirror{Backend: vault, Numerator: 1, Denominator: 1}}),
		under("/auth", web, routing.Filter{Auth: &routing.Auth{URL: "http://vault/admin", Backend: &vault}}),
		under("/early", web, routing.Filter{ServiceFilters: &web.ServicePort}))
	c := clientOf(t, e.address, false, nil)
	want(t, "canary", send(t, c, "GET http://a.test/canary").StatusCode, 401)
	want(t, "rewrite", send(t, c, "GET http://a.test/rewrite", "Key: s").StatusCode, 401)
	want(t, "as an authorization server", send(t, c, "GET http://a.test/auth").StatusCode, 500)
	want(t, "before the Service's row", send(t, c, "GET http://a.test/early").StatusCode, 503)
	want(t, "mirror", send(t, c, "GET http://a.test/mirror").seen.Backend, "web")
	if metrics := e.metricsText(); !strings.Contains(metrics, "mirror_drops_total 1") {
		t.Errorf("the copy was not dropped:\n%s", metrics)
	}
	want(t, "requests that reached the Service", reached.Load(), 0)
	want(t, "forged header", send(t, c, "GET http://a.test/forge", "Key: s").seen.Header.Get("X-User"), "checked")
}

func TestServiceFiltersInTheMesh(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		own := httptest.NewUnstartedServer(reporter("own"))
		own.Config.Protocols = clientOf(t, "", http2, nil).Protocols
		own.Start()
		defer own.Close()
		p, address := serveWith(t, defaultEngines, lb.AppUnknown, nil, addr(t, own.Listener.Addr().String()))
		<-p.acceptor.started
		p.feed.apply([]state.Update{{Client: &state.Client{Address: addr(t, address).Addr(), Endpoint: "buyers/pod"}}})
		self := routing.Backend{Service: webKey.Service, Port: webKey.Port, Weight: 1}
		other := p.httpService(t, "other", nil, nil)
		login, asked := p.doorman(t, "s")
		otherLogin, _ := p.doorman(t, "o")
		p.putRows(filtersRow(self.ServicePort, login), filtersRow(other.ServicePort, otherLogin))
		c := clientOf(t, address, http2, nil)
		expect := func(results map[string]string) {
			t.Helper()
			for request, result := range results {
				asked.Store(0)
				path, keys, _ := strings.Cut(request, " ")
				o := send(t, c, "GET http://web"+path, "Key: "+keys)
				want(t, request, fmt.Sprint(o.StatusCode, " ", o.seen.Backend, o.seen.URI), result)
				want(t, request+", checks", asked.Load(), 1)
			}
		}
		expect(map[string]string{"/any s": "200 own/any", "/any -": "401 ", "/x/../admin s": "401 "})

		route := func(namespace, clients string, rules ...routing.Rule) {
			p.putRows(&routing.Route{
				ID:      routing.ID{Kind: routing.KindHTTPRoute, Namespace: namespace, Name: "web"},
				Parents: []routing.Parent{{Service: self.ServicePort, Clients: clients}}, Rules: rules,
			})
		}
		route(webKey.Service.Namespace, "", under("/self", self), under("/other", other))
		expect(map[string]string{
			"/self s": "200 own/self", "/self -": "401 ", "/none s": "404 ", "/none -": "401 ",
			"/other so": "200 other/other", "/other s": "401 ", "/other o": "401 ",
		})
		route("buyers", "buyers", under("/self", self),
			under("/moved", self, routing.Filter{Redirect: &routing.Redirect{Status: 302}}),
			under("/sly", self, routing.Filter{Rewrite: &routing.Rewrite{Path: &routing.PathEdit{Value: "/admin"}}}))
		expect(map[string]string{
			"/self s": "200 own/self", "/self -": "401 ", "/sly s": "401 ", "/moved -": "401 ", "/moved s": "302 ",
		})

		p.putRows(filtersRow(self.ServicePort, routing.Filter{
			ClientCertificate: &routing.ClientCertificate{Optional: true},
		}))
		want(t, "a client certificate", send(t, c, "GET http://web/self").StatusCode, 403)
	})
}

func TestIngressResponsesNameAServer(t *testing.T) {
	allEngines(t, func(t *testing.T, http2, toHTTP2 bool) {
		e := newEdge(t, nil, plain)
		web := e.httpService(t, "web", func(w http.ResponseWriter, r *http.Request) {
			w.Header()["Server"] = r.Header["Name"]
		}, nil)
		web.HTTP2 = toHTTP2
		e.route(routing.KindHTTPRoute, "web", under("/route", web))
		e.route(routing.KindIngress, "web", under("/", web), under("/hidden", web, routing.Filter{
			ResponseHeaders: &routing.HeaderEdit{Remove: []string{"Server"}},
		}))
		c := clientOf(t, e.address, http2, nil)
		server := func(path string, headers ...string) string {
			return strings.Join(send(t, c, "GET http://a.test"+path, headers...).Header["Server"], ",")
		}
		want(t, "without the backend's", server("/"), "causeway")
		want(t, "with the backend's", server("/", "Name: app"), "app")
		want(t, "removed", server("/hidden"), "")
		want(t, "HTTPRoute", server("/route"), "")
	})
}
