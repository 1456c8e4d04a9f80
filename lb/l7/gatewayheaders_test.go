package l7

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"testing"

	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

// ifHeader returns a rule for the requests whose header matches an expression.
func ifHeader(name, pattern string, b routing.Backend) routing.Rule {
	m := routing.Match{Headers: []routing.FieldMatch{{Name: name, Value: pattern, Regex: true}}}
	return routing.Rule{Name: b.Service.Name, Matches: []routing.Match{m}, Backends: []routing.Backend{b}}
}

// allEngines runs a test with each HTTP version of the client and of the backend.
func allEngines(t *testing.T, test func(t *testing.T, http2, toHTTP2 bool)) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		t.Run("to HTTP1", func(t *testing.T) { test(t, http2, false) })
		t.Run("to HTTP2", func(t *testing.T) { test(t, http2, true) })
	})
}

// explained returns the name of the rule that "gateway explain" finds.
func (e *edge) explained(t *testing.T, peer string, lines []string) string {
	header := http.Header{}
	for _, line := range lines {
		name, value, _ := strings.Cut(line, ": ")
		header.Add(name, value)
	}
	u := &url.URL{Scheme: "http", Host: "a.test:8443", Path: "/"}
	all, err := e.filters.Index.ExplainFrom(netip.MustParseAddr(peer), http.MethodGet, u, header)
	if err != nil || len(all) != 1 || all[0].Entry == nil {
		t.Fatalf("explain: %v, %v", all, err)
	}
	return all[0].Entry.Rule.Name
}

func TestRulesSeeWhatTheBackendGets(t *testing.T) {
	e := newEdge(t, nil, plain)
	hit := e.httpService(t, "hit", nil, nil)
	miss := e.httpService(t, "miss", nil, nil)
	const xff = "X-Forwarded-For"
	for name, tc := range map[string]struct {
		// trusted makes the peer a trusted proxy, and proxied is its PROXY source.
		trusted         bool
		proxied         string
		header, pattern string
		sent            string // lines, separated by "|"
		// want is the backend, and the header's value there.
		want  string
		http1 bool
	}{
		"forged address": {header: xff, pattern: `10[.]9[.].*`, sent: xff + ": 10.9.1.1", want: "miss 127.0.0.1"},
		"true address":   {header: xff, pattern: `127\.0\.0\.1`, sent: xff + ": 10.9.1.1", want: "hit 127.0.0.1"},
		"forged scheme": {
			header: "X-Forwarded-Proto", pattern: "https", sent: "X-Forwarded-Proto: https", want: "miss http",
		},
		"true scheme":        {header: "X-Forwarded-Proto", pattern: "http", want: "hit http"},
		"forged X-Real-IP":   {header: "X-Real-IP", pattern: ".*", sent: "X-Real-IP: 10.9.1.1", want: "miss "},
		"forged Forwarded":   {header: "Forwarded", pattern: ".*", sent: "Forwarded: for=10.9.1.1", want: "miss "},
		"forged host":        {header: "X-Forwarded-Host", pattern: ".*", sent: "X-Forwarded-Host: b", want: "miss "},
		"forged certificate": {header: "Client-Cert", pattern: ".*", sent: "Client-Cert: :AA==:", want: "miss "},
		"with dots":          {header: "X.Real.IP", pattern: ".*", sent: "X.Real.IP: 10.9.1.1", want: "miss "},
		"other underscores":  {header: "Api_Key", pattern: "1", sent: "Api_Key: 1", want: "hit 1"},
		"trusted proxy": {
			trusted: true, header: xff, pattern: `10[.]9[.].*`, sent: xff + ": 10.9.1.1",
			want: "hit 10.9.1.1, 127.0.0.1",
		},
		"forged before a trusted proxy": {
			trusted: true, header: xff, pattern: `10[.]9[.].*`, sent: xff + ": 10.9.1.1|" + xff + ": 192.0.2.1",
			want: "miss 192.0.2.1, 127.0.0.1",
		},
		"trusted X-Real-IP": {trusted: true, header: "X-Real-IP", pattern: "a", sent: "X-Real-IP: a", want: "hit a"},
		"underscores from a trusted proxy": {
			trusted: true, header: "X_Real_IP", pattern: ".*", sent: "X_Real_IP: a", want: "miss ",
		},
		"Proxy from a trusted proxy": {
			trusted: true, header: "Proxy", pattern: ".*", sent: "Proxy: a", want: "miss ",
		},
		"PROXY protocol": {
			proxied: "10.9.1.1", header: xff, pattern: `10[.]9[.].*`, sent: xff + ": 192.0.2.1", want: "hit 10.9.1.1",
		},
		"forged behind the PROXY protocol": {
			proxied: "192.0.2.1", header: xff, pattern: `10[.]9[.].*`, sent: xff + ": 10.9.1.1", want: "miss 192.0.2.1",
		},
		"Connection names the gateway's header": {
			http1: true, header: xff, pattern: `127\.0\.0\.1`, sent: "Connection: " + xff + "|" + xff + ": a",
			want: "hit 127.0.0.1",
		},
		"Connection names the client's header": {
			http1: true, header: "Role", pattern: "a", sent: "Connection: role|Role: a", want: "miss ",
		},
		"first of two lines": {header: "Role", pattern: "a", sent: "Role: a|Role: b", want: "miss a, b"},
		"both lines":         {header: "Role", pattern: "a, b", sent: "Role: a|Role: b", want: "hit a, b"},
		"an empty line":      {header: "Role", pattern: "b", sent: "Role: |Role: b", want: "miss , b"},
		// Over HTTP/2, the client sends a line for each cookie.
		"second cookie": {
			header: "Cookie", pattern: ".*; beta=1", sent: "Cookie: _ga=1; beta=1", want: "hit _ga=1; beta=1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			allEngines(t, func(t *testing.T, http2, toHTTP2 bool) {
				if tc.http1 && http2 {
					return
				}
				e.configure(func(g *routing.Gateway) {
					g.ProxyProtocol = tc.proxied != ""
					if tc.trusted {
						g.TrustedProxies = cidrs("127.0.0.0/8")
					}
				})
				hit.HTTP2 = toHTTP2
				miss.HTTP2 = toHTTP2
				kind := routing.KindHTTPRoute
				lines := strings.FieldsFunc(tc.sent, func(r rune) bool { return r == '|' })
				if http2 && toHTTP2 {
					kind = routing.KindGRPCRoute
					lines = append(lines, "Content-Type: application/grpc")
				}
				e.route(kind, "web", ifHeader(strings.ToLower(tc.header), tc.pattern, hit),
					routing.Rule{Name: "miss", Backends: []routing.Backend{miss}})
				defer e.put(routing.Change{Gone: &routing.Key{
					Table: routing.Routes, ID: routing.ID{Kind: kind, Namespace: "shop", Name: "web"},
				}})
				c := clientOf(t, e.address, http2, nil)
				peer := "127.0.0.1"
				if dial := c.DialContext; tc.proxied != "" {
					peer = tc.proxied
					c.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
						conn, err := dial(ctx, network, address)
						if err == nil {
							_, err = fmt.Fprintf(conn, "PROXY TCP4 %s 192.0.2.9 1000 8443\r\n", tc.proxied)
						}
						return conn, err
					}
				}
				got := send(t, c, "GET http://a.test/", lines...).seen
				want(t, "backend and value", got.Backend+" "+strings.Join(got.Header.Values(tc.header), ", "), tc.want)
				want(t, "explain", e.explained(t, peer, lines), got.Backend)
			})
		})
	}
}

func TestMeshRulesSeeWhatTheBackendGets(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		p, address := serveWith(t, defaultEngines, lb.AppUnknown, nil)
		<-p.acceptor.started
		p.feed.apply([]state.Update{{Routing: &routing.Change{Route: &routing.Route{
			ID:      routing.ID{Kind: routing.KindHTTPRoute, Namespace: "shop", Name: "web"},
			Parents: []routing.Parent{{Service: routing.ServicePort{Service: webKey.Service, Port: webKey.Port}}},
			Rules: []routing.Rule{
				ifHeader("x-forwarded-for", `10\.9\.1\.1`, p.httpService(t, "forged", nil, nil)),
				ifHeader("x-forwarded-for", `(.*, )?127\.0\.0\.1`, p.httpService(t, "true", nil, nil)),
			},
		}}}})
		got := send(t, clientOf(t, address, http2, nil), "GET http://web/",
			"X-Forwarded-For: 10.9.1.1", "Proxy: a", "X_Real_IP: b", "X-Real-IP: c").seen
		want(t, "backend", got.Backend, "true")
		want(t, "other headers", got.Header.Get("Proxy")+got.Header.Get("X_Real_IP")+got.Header.Get("X-Real-IP"), "abc")
	})
}

// listed returns a request's headers, without those that the test client adds.
func listed(h http.Header) string {
	var lines []string
	for _, name := range slices.Sorted(maps.Keys(h)) {
		if name != "User-Agent" && name != "Accept-Encoding" {
			lines = append(lines, strings.ToLower(name)+"="+strings.Join(h[name], "+"))
		}
	}
	return strings.Join(lines, " ")
}

func TestIngressOverwritesHeadersAsNginxDoes(t *testing.T) {
	e := newEdge(t, nil, plain)
	web := e.httpService(t, "web", nil, nil)
	canary := e.httpService(t, "canary", nil, nil)
	side := make(chan http.Header, 1)
	report := e.httpService(t, "side", func(_ http.ResponseWriter, r *http.Request) { side <- r.Header }, nil)
	sent := []string{"X-Forwarded-For: 192.0.2.1", "X-Request-ID: 7"}
	for _, name := range []string{
		"Proxy", "X-Scheme", "X-Forwarded-Scheme", "X-Original-Forwarded-For", "X-Original-Forwarded-Host", "X-Real-IP",
		"Api_Key", "Api.Key", "X_Forwarded_For", "X_Original_URL",
	} {
		sent = append(sent, name+": forged")
	}
	const (
		untrusted = "x-forwarded-for=127.0.0.1 x-forwarded-host=a.test x-forwarded-port=8443 x-forwarded-proto=http " +
			"x-forwarded-scheme=http x-real-ip=127.0.0.1 x-request-id=7 x-scheme=http"
		trusted = "x-forwarded-for=192.0.2.1, 127.0.0.1 x-forwarded-host=a.test x-forwarded-proto=http " +
			"x-forwarded-scheme=http x-original-forwarded-for=192.0.2.1 x-real-ip=192.0.2.1 x-request-id=7 x-scheme=http"
	)
	allEngines(t, func(t *testing.T, http2, toHTTP2 bool) {
		web.HTTP2 = toHTTP2
		lenient := under("/any", web)
		lenient.AnyHeaderNames = true
		auth := under("/auth", web, routing.Filter{Auth: &routing.Auth{URL: "http://side/", Backend: &report}})
		auth.AnyHeaderNames = true
		byAddress := func(path, address string) routing.Rule {
			rule := under(path, canary)
			rule.Canary = &routing.Canary{Header: "x-real-ip", HeaderValue: address}
			return rule
		}
		mirror := &routing.Mirror{Backend: report, Numerator: 1, Denominator: 1}
		e.route(routing.KindIngress, "web", under("/", web), lenient, auth,
			under("/mirror", web, routing.Filter{Mirror: mirror}),
			under("/true", web), byAddress("/true", "127.0.0.1"), under("/forged", web), byAddress("/forged", "forged"))
		c := clientOf(t, e.address, http2, nil)
		get := func(path string, more ...string) seen {
			return send(t, c, "GET http://a.test"+path, slices.Concat(sent, more)...).seen
		}
		e.configure(func(*routing.Gateway) {})
		want(t, "untrusted", listed(get("/", "Ssl-Client-Verify: SUCCESS").Header), untrusted)
		want(t, "any names", listed(get("/any").Header),
			"api.key=forged api_key=forged "+untrusted+" x_original_url=forged")
		want(t, "canary by the true address", get("/true").Backend, "canary")
		want(t, "canary by a forged address", get("/forged").Backend, "web")
		get("/mirror")
		want(t, "mirror", listed(<-side), untrusted)
		want(t, "after authorization", get("/auth").Header.Get("X-Forwarded-For"), "127.0.0.1")
		<-side
		get("/auth", "X-Original-URL: forged", "X-Forwarded-Uri: forged", "X-Sent-From: forged")
		h := listed(<-side)
		if strings.Count(h, "forged") != 2 || !strings.Contains(h, "x-original-url=http://a.test/auth") {
			t.Errorf("only the two API keys should be the client's in the authorization request: %s", h)
		}
		e.configure(func(g *routing.Gateway) { g.TrustedHops = 1 })
		want(t, "trusted", listed(get("/").Header), trusted)
	})
}

func TestHeaderEditsCoverOtherSpellings(t *testing.T) {
	e := newEdge(t, nil, plain)
	e.route(routing.KindHTTPRoute, "web", under("/", e.httpService(t, "web", nil, nil), routing.Filter{
		RequestHeaders: &routing.HeaderEdit{
			Set: []routing.Header{{Name: "X-User", Value: "guest"}}, Remove: []string{"X-Role", "Content_Length"},
		},
	}))
	bothVersions(t, func(t *testing.T, http2 bool) {
		c := clientOf(t, e.address, http2, nil)
		got := send(t, c, "POST http://a.test/ body", "X_User: root", "X.Role: admin").seen
		want(t, "headers and body", listed(got.Header)+" "+got.Body,
			"content-length=4 x-forwarded-for=127.0.0.1 x-forwarded-proto=http x-user=guest body")
	})
}

func TestForgedTrailersDoNotReachTheBackend(t *testing.T) {
	e := newEdge(t, nil, plain)
	began := make(chan struct{}, 8)
	web := e.httpService(t, "web", func(w http.ResponseWriter, r *http.Request) {
		began <- struct{}{}
		if _, err := io.Copy(io.Discard, r.Body); err != nil {
			return
		}
		for name, values := range r.Trailer {
			if values != nil {
				w.Header().Add("Got", name)
			}
		}
	}, nil)
	allEngines(t, func(t *testing.T, http2, toHTTP2 bool) {
		web.HTTP2 = toHTTP2
		e.route(routing.KindHTTPRoute, "web", under("/", web))
		// The trailers follow the headers at once, or after the request was routed.
		post := func(late bool, trailer http.Header) string {
			body, more := io.Pipe()
			go func() {
				_, _ = io.WriteString(more, "text")
				if late {
					<-began
				}
				more.Close()
			}()
			request, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://a.test/", body)
			request.Trailer = trailer
			var response *http.Response
			var err error
			if http2 || late {
				response, err = clientOf(t, e.address, http2, nil).RoundTrip(request)
			} else {
				response, err = inOneWrite(t, e.address, request)
			}
			if err != nil {
				t.Fatal(err)
			}
			defer response.Body.Close()
			for len(began) > 0 {
				<-began
			}
			return fmt.Sprint(response.StatusCode, response.Header["Got"])
		}
		for _, late := range []bool{true, false} {
			want(t, "a checksum", post(late, http.Header{"Sum": {"1"}}), "200 [Sum]")
			want(t, "X-Real-IP", post(late, http.Header{"Sum": {"1"}, "X-Real-Ip": {"10.9.1.1"}}),
				map[bool]string{true: "200 [Sum]", false: "400 []"}[http2])
		}
	})
}

// inOneWrite sends a whole HTTP/1 request at once.
func inOneWrite(t *testing.T, address string, request *http.Request) (*http.Response, error) {
	var text strings.Builder
	if err := request.Write(&text); err != nil {
		return nil, err
	}
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { conn.Close() })
	if _, err := io.WriteString(conn, text.String()); err != nil {
		return nil, err
	}
	return http.ReadResponse(bufio.NewReader(conn), request)
}

func TestServiceHashesTheForwardedHeader(t *testing.T) {
	e := newEdge(t, nil, plain)
	web := e.httpService(t, "web", nil, nil)
	key := web.Key(l4.TCP, lb.IPv4)
	options := lb.DefaultL7Options()
	options.Algorithm = lb.Hashed
	options.HashHeader = "x-forwarded-for"
	updates := []state.Update{{Route: &lb.Route{Port: key, Options: options}}}
	for _, name := range []string{"b", "c", "d"} {
		other, _ := e.table.Port(e.httpService(t, name, nil, nil).Key(l4.TCP, lb.IPv4))
		at := other.Endpoints()[0].Address()
		target := lb.TargetKey{Port: key, Address: at.Addr(), Number: at.Port()}
		updates = append(updates, state.Update{Target: &lb.Target{TargetKey: target, Cluster: "west"}})
	}
	e.feed.apply(updates)
	e.route(routing.KindHTTPRoute, "web", under("/", web))
	used := map[string]bool{}
	bothVersions(t, func(t *testing.T, http2 bool) {
		c := clientOf(t, e.address, http2, nil)
		for i := range 20 {
			used[send(t, c, "GET http://a.test/", fmt.Sprint("X-Forwarded-For: 10.9.1.", i)).seen.Backend] = true
		}
	})
	want(t, "backends of one client", len(used), 1)
}

func TestIngressRedirectsAnotherIngressesTLSHost(t *testing.T) {
	e := newEdge(t, nil, plain)
	web := e.httpService(t, "web", nil, nil)
	login := under("/login", web)
	login.RedirectTLSHosts = true
	e.route(routing.KindIngress, "web", login, under("/plain", web))
	secure := routing.Change{Route: &routing.Route{
		ID:       routing.ID{Kind: routing.KindIngress, Namespace: "other", Name: "tls"},
		Parents:  []routing.Parent{{Listener: routing.ListenerKey{Of: edgeID, Name: "web"}}},
		TLSHosts: []string{"a.test"}, RedirectUnmatched: true,
	}}
	bothVersions(t, func(t *testing.T, http2 bool) {
		c := clientOf(t, e.address, http2, nil)
		get := func(target string) string {
			o := send(t, c, "GET http://"+target, "X-Forwarded-Proto: https")
			return fmt.Sprint(o.StatusCode, " ", o.Header.Get("Location"))
		}
		e.configure(func(*routing.Gateway) {})
		e.put(secure)
		for target, result := range map[string]string{
			"A.test.:80/login?a": "308 https://a.test/login?a", "a.test/none": "308 https://a.test/none",
			"a.test/plain": "200 ", "b.test/login": "200 ", "b.test/none": "404 ",
		} {
			want(t, target, get(target), result)
		}
		e.configure(func(g *routing.Gateway) { g.TrustedHops = 1 })
		want(t, "TLS ended at a trusted proxy", get("a.test/login")+get("a.test/none"), "200 404 ")
		e.configure(func(*routing.Gateway) {})
		e.put(routing.Change{Gone: new(secure.Key())})
		want(t, "without the other Ingress", get("a.test/login"), "200 ")
	})
}
