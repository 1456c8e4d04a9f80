package l7

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"causeway/lb/routing"
)

func https(name, host string, pair keyPair) routing.Listener {
	return routing.Listener{Name: name, Protocol: routing.HTTPS, Hostname: host, Certificates: []routing.ID{pair.ID}}
}

func fails(t *testing.T, what string, c http.RoundTripper, url, reason string) {
	t.Helper()
	request, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	response, err := c.RoundTrip(request)
	if err == nil {
		response.Body.Close()
	}
	if err == nil || !strings.Contains(err.Error(), reason) {
		t.Errorf("%s: got %v, want an error with %q", what, err, reason)
	}
}

func TestGatewayTerminatesTLS(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		e := newEdge(t, nil)
		a := e.certificate("a", "a.test")
		wild := e.certificate("wild", "*.b.test")
		inner := newKeyPair(t, "inner", "inner.test")
		e.listen(https("a", "a.test", a), https("wild", "*.b.test", wild), routing.Listener{
			Name: "inner", Protocol: routing.TLS, Hostname: "inner.test", Passthrough: true,
		})
		e.route(routing.KindHTTPRoute, "a", under("/", e.httpService(t, "a", nil, nil)))
		e.route(routing.KindHTTPRoute, "wild", under("/", e.httpService(t, "wild", nil, nil)))
		e.route(routing.KindTLSRoute, "inner", routing.Rule{Backends: []routing.Backend{
			e.httpService(t, "inner", nil, &tls.Config{Certificates: []tls.Certificate{inner.tls}}),
		}})

		c := clientOf(t, e.address, http2, trusting(a, wild))
		o := send(t, c, "GET https://a.test/")
		want(t, "a.test", fmt.Sprint(o.seen.Backend, " ", o.seen.Header.Get("X-Forwarded-Proto"), " ",
			o.ProtoMajor == 2), fmt.Sprint("a https ", http2))
		want(t, "another name of one listener",
			send(t, c, "GET https://x.b.test/", "Host: y.b.test").seen.Backend, "wild")
		want(t, "another listener's name", send(t, c, "GET https://a.test/", "Host: x.b.test").StatusCode, 421)
		want(t, "a passthrough name", send(t, c, "GET https://a.test/", "Host: inner.test").StatusCode, 421)
		want(t, "nobody's name", send(t, c, "GET https://a.test/", "Host: c.test").StatusCode, 404)
		fails(t, "an unknown server name on a port with passthrough", c, "https://c.test/", "connection reset")
		want(t, "passthrough", send(t, clientOf(t, e.address, false, trusting(inner)),
			"GET https://inner.test/").seen.Backend, "inner")

		// c does not trust the new certificate, so it succeeds only on its open connection.
		renewed := e.certificate("a", "a.test")
		e.listen(https("a", "a.test", a))
		want(t, "an open connection after renewal", send(t, c, "GET https://a.test/").StatusCode, 200)
		want(t, "a new one", send(t, clientOf(t, e.address, http2, trusting(renewed)),
			"GET https://a.test/").StatusCode, 200)
	})
}

func TestIngressesBringTheirCertificates(t *testing.T) {
	e := newEdge(t, nil, routing.Listener{Name: "https", Protocol: routing.HTTPS})
	ingress := func(name string, created int64, host string) keyPair {
		pair := e.certificate(name, host)
		e.put(routing.Change{Route: &routing.Route{
			ID: routing.ID{Kind: routing.KindIngress, Namespace: "shop", Name: name}, Created: created,
			Parents:      []routing.Parent{{Listener: routing.ListenerKey{Of: edgeID, Name: "https"}}},
			Rules:        []routing.Rule{{Host: host, Backends: []routing.Backend{e.httpService(t, name, nil, nil)}}},
			Certificates: []routing.HostCertificate{{Hosts: []string{host}, Certificate: pair.ID}},
		}})
		return pair
	}
	ingress("newer", 2, "a.test")
	c := clientOf(t, e.address, true, trusting(ingress("a", 1, "a.test"), ingress("b", 1, "*.b.test")))
	want(t, "a.test", send(t, c, "GET https://a.test/").seen.Backend, "a")
	want(t, "x.b.test", send(t, c, "GET https://x.b.test/").seen.Backend, "b")
	fails(t, "a host without a certificate", c, "https://c.test/", "unrecognized name")
}

func TestGatewayVerifiesClients(t *testing.T) {
	e := newEdge(t, nil)
	server := e.certificate("server", "a.test")
	alice := newKeyPair(t, "alice")
	bob := newKeyPair(t, "bob")
	require := func(cas string, fallback bool) {
		l := https("a", "", server)
		l.ClientCAs = cas
		l.InsecureFallback = fallback
		e.listen(l)
	}
	as := func(who *keyPair) *http.Transport {
		cfg := trusting(server)
		if who != nil {
			cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
				return &who.tls, nil
			}
		}
		return clientOf(t, e.address, false, cfg)
	}
	vouched := func(c *http.Transport) string {
		o := send(t, c, "GET https://a.test/", "Client-Cert: forged")
		return fmt.Sprint(o.StatusCode, " ", strings.HasPrefix(o.seen.Header.Get("Client-Cert"), ":MII"), " ",
			len(o.seen.Header["Client-Cert"]))
	}
	e.route(routing.KindHTTPRoute, "a", under("/", e.httpService(t, "a", nil, nil)))
	require(alice.Chain, false)
	open := as(&alice)
	want(t, "alice", vouched(open), "200 true 1")
	fails(t, "no certificate", as(nil), "https://a.test/", "")
	fails(t, "another CA", as(&bob), "https://a.test/", "")
	require(alice.Chain+bob.Chain, false)
	want(t, "after a CA is added", vouched(open), "200 true 1")
	require(bob.Chain, false)
	want(t, "after her CA is removed", vouched(open), "421 false 0")
	require(bob.Chain, true)
	want(t, "fallback", vouched(as(&alice)), "200 false 0")
	want(t, "fallback with a valid certificate", vouched(as(&bob)), "200 true 1")
}

func TestGatewayVerifiesBackends(t *testing.T) {
	e := newEdge(t, nil, plain)
	pair := newKeyPair(t, "db", "db.test")
	other := newKeyPair(t, "other")
	own := e.certificate("gateway")
	e.configure(func(g *routing.Gateway) { g.ClientCertificate = own.ID })
	b := e.httpService(t, "db", nil, &tls.Config{
		Certificates: []tls.Certificate{pair.tls}, ClientAuth: tls.RequireAnyClientCert,
	})
	c := clientOf(t, e.address, false, nil)
	for _, tc := range []struct {
		tls   routing.BackendTLS
		valid bool
	}{
		{routing.BackendTLS{Hostname: "db.test", CAs: pair.Chain}, true},
		{routing.BackendTLS{Hostname: "else.test", CAs: pair.Chain}, false},
		{routing.BackendTLS{Hostname: "db.test", CAs: other.Chain}, false},
		{routing.BackendTLS{Hostname: "db.test"}, false},
		{routing.BackendTLS{Hostname: "else.test", CAs: pair.Chain, URIs: []string{"spiffe://shop/db"}}, true},
		{routing.BackendTLS{Hostname: "else.test", CAs: other.Chain, URIs: []string{"spiffe://shop/db"}}, false},
		{routing.BackendTLS{Hostname: "db.test", CAs: pair.Chain, DNSNames: []string{"else.test"}}, false},
		{routing.BackendTLS{Unverified: true}, true},
	} {
		b.TLS = &tc.tls
		e.route(routing.KindHTTPRoute, "web", under("/", b))
		if o := send(t, c, "GET http://a.test/"); (tc.valid && o.seen.Client != "gateway") ||
			(!tc.valid && o.StatusCode < 500) {
			t.Errorf("%s %v %v: status %d, client %q, want success: %v",
				tc.tls.Hostname, tc.tls.DNSNames, tc.tls.URIs, o.StatusCode, o.seen.Client, tc.valid)
		}
	}
}

func TestGatewayForwardsStreams(t *testing.T) {
	e := newEdge(t, nil, routing.Listener{Name: "db", Protocol: routing.TCP})
	toEcho := routing.Rule{Backends: []routing.Backend{e.service("echo", backend(t, echo))}}
	e.route(routing.KindTCPRoute, "db", toEcho)
	want(t, "TCP", sendAndRead(t, dial(t, e.address), "hello"), "hello")

	pair := e.certificate("db", "db.test")
	e.listen(routing.Listener{Name: "db", Protocol: routing.TLS, Certificates: []routing.ID{pair.ID}})
	cfg := trusting(pair)
	cfg.ServerName = "db.test"
	conn := tls.Client(dial(t, e.address), cfg)
	io.WriteString(conn, "inside")
	conn.CloseWrite()
	if all, err := io.ReadAll(conn); string(all) != "inside" || err != nil {
		t.Errorf("terminated TLS: got %q, %v", all, err)
	}
}

// exchangeRaw returns what the gateway sends until it closes or resets.
func exchangeRaw(t *testing.T, address, text string) string {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return "" // The reset can come before Dial returns.
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(time.Minute))
	io.WriteString(conn, text)
	all, err := io.ReadAll(conn)
	if late, ok := err.(net.Error); ok && late.Timeout() {
		t.Fatalf("the connection stayed open after %.40q", text)
	}
	return string(all)
}

func TestGatewayReadsProxyHeaders(t *testing.T) {
	e := newEdge(t, nil, plain)
	e.route(routing.KindHTTPRoute, "web", under("/", e.httpService(t, "web", nil, nil)))
	const (
		request = "GET / HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n"
		v1      = "PROXY TCP6 2001:db8::7 2001:db8::1 1234 80\r\n"
		v2      = "\r\n\r\n\x00\r\nQUIT\n\x21\x11\x00\x0c\xc0\x00\x02\x07\xc0\x00\x02\x01\x04\xd2\x00\x50"
		local   = "\r\n\r\n\x00\r\nQUIT\n\x20\x00\x00\x00"
	)
	required := func(g *routing.Gateway) { g.ProxyProtocol = true }
	fromOthers := func(g *routing.Gateway) { g.ProxyProtocol, g.TrustedProxies = true, cidrs("10.0.0.0/8") }
	restricted := func(g *routing.Gateway) { g.ProxyProtocol, g.SourceRanges = true, cidrs("192.0.2.0/24") }
	for i, tc := range []struct {
		gateway        func(*routing.Gateway)
		header, client string
	}{
		{required, v1, "2001:db8::7"}, {required, v2, "192.0.2.7"}, {required, local, "127.0.0.1"}, {required, "", ""},
		{fromOthers, v1, ""}, {fromOthers, "", "127.0.0.1"}, {func(*routing.Gateway) {}, v1, ""},
		{restricted, v2, "192.0.2.7"}, {restricted, v1, ""},
	} {
		e.configure(tc.gateway)
		_, client, _ := strings.Cut(exchangeRaw(t, e.address, tc.header+request), `"X-Forwarded-For":["`)
		client, _, _ = strings.Cut(client, `"`)
		want(t, fmt.Sprint("case ", i), client, tc.client)
	}
}

func TestGatewayClosesSlowAndOversizedHandshakes(t *testing.T) {
	e := newEdge(t, func(c *Config) { c.Limits.HeaderTimeout = 50 * time.Millisecond })
	pair := e.certificate("a", "a.test")
	passthrough := routing.Listener{Name: "inner", Protocol: routing.TLS, Hostname: "inner.test", Passthrough: true}
	for _, listeners := range [][]routing.Listener{
		{plain}, {https("a", "", pair)}, {https("a", "", pair), passthrough},
	} {
		e.listen(listeners...)
		exchangeRaw(t, e.address, "")
		exchangeRaw(t, e.address, "\x16\x03\x01\x02\x00\x01")
		exchangeRaw(t, e.address, "\x16\x03\x01\x00\x04\x01\xff\xff\xff")
	}
	if metrics := e.metricsText(); !strings.Contains(metrics, `reason="TLS handshake timeout"`) {
		t.Errorf("no timeouts in:\n%s", metrics)
	}
}
