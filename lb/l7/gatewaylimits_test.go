package l7

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
)

func TestGatewayClosesClientsThatAreSilentAfterTheHandshake(t *testing.T) {
	e := newEdge(t, func(c *Config) { c.Limits.HeaderTimeout = 300 * time.Millisecond })
	pair := e.certificate("a", "a.test")
	e.listen(https("a", "", pair))
	for _, protocol := range []string{"http/1.1", "h2"} {
		cfg := trusting(pair)
		cfg.ServerName = "a.test"
		cfg.NextProtos = []string{protocol}
		conn := tls.Client(dial(t, e.address), cfg)
		conn.SetDeadline(time.Now().Add(20 * time.Second))
		_, err := io.ReadAll(conn)
		if late, ok := err.(net.Error); ok && late.Timeout() {
			t.Errorf("%s: the connection stayed open", protocol)
		}
	}
}

// The backend might find a name in it whose route has source ranges.
func TestGatewayDoesNotPassAnUnreadableHelloThrough(t *testing.T) {
	e := newEdge(t, func(c *Config) { c.Limits.HeaderTimeout = 50 * time.Millisecond }, routing.Listener{
		Name: "any", Protocol: routing.TLS, Passthrough: true,
	})
	greeter := backend(t, func(c *net.TCPConn) { io.WriteString(c, "reached"); c.CloseWrite(); io.Copy(io.Discard, c) })
	e.route(routing.KindTLSRoute, "any", routing.Rule{Backends: []routing.Backend{e.service("greeter", greeter)}})
	for _, hello := range []string{"", "\x16\x03\x01\x02\x00\x01", "\x16\x03\x01\x00\x04\x01\xff\xff\xff"} {
		want(t, fmt.Sprintf("%q", hello), exchangeRaw(t, e.address, hello), "")
	}
}

func TestProxyHeaderMayBeSplit(t *testing.T) {
	for _, header := range []string{
		"PROXY TCP4 192.0.2.7 192.0.2.1 1234 80\r\n",
		"\r\n\r\n\x00\r\nQUIT\n\x21\x11\x00\x0c\xc0\x00\x02\x07\xc0\x00\x02\x01\x04\xd2\x00\x50",
	} {
		for at := 1; at < len(header); at++ {
			near, far := net.Pipe() // Each write is one read.
			go func() {
				io.WriteString(far, header[:at])
				io.WriteString(far, header[at:]+"GET")
				far.Close()
			}()
			client := exchange.Client{Conn: near}
			err := readProxyHeader(&client)
			near.Close()
			want(t, fmt.Sprintf("after %q", header[:at]),
				fmt.Sprint(client.Address, " ", string(client.Read), " ", err), "192.0.2.7:1234 GET <nil>")
		}
	}
}

// Only browsers reconnect after 421.
func TestGatewayKeepsConnectionsWhenTheirListenerChanges(t *testing.T) {
	e := newEdge(t, nil)
	pair := e.certificate("a", "*.a.test")
	for _, name := range []string{"wild", "own"} {
		e.route(routing.KindHTTPRoute, name, under("/", e.httpService(t, name, nil, nil)))
	}
	bothVersions(t, func(t *testing.T, http2 bool) {
		wild := https("wild", "*.a.test", pair)
		own := https("own", "x.a.test", pair)
		c := clientOf(t, e.address, http2, trusting(pair))
		e.listen(wild)
		want(t, "before", send(t, c, "GET https://x.a.test/").seen.Backend, "wild")
		e.listen(wild, own)
		want(t, "with its own listener", send(t, c, "GET https://x.a.test/").seen.Backend, "own")
		own.ClientCAs = pair.Chain
		e.listen(wild, own)
		want(t, "when that requires a certificate", send(t, c, "GET https://x.a.test/").StatusCode, 421)
	})
}

// CGI, PHP and WSGI servers read "_" in a header's name as "-".
func TestGatewayRemovesForgedHeadersInAnySpelling(t *testing.T) {
	e := newEdge(t, nil, plain)
	server := e.httpService(t, "auth", func(http.ResponseWriter, *http.Request) {}, nil)
	auth := &routing.Auth{URL: "http://auth/", Backend: &server, ResponseHeaders: []string{"X-Auth-User", "X_Role"}}
	rule := under("/", e.httpService(t, "web", nil, nil), routing.Filter{Auth: auth})
	rule.AnyHeaderNames = true
	e.route(routing.KindIngress, "web", rule)
	bothVersions(t, func(t *testing.T, http2 bool) {
		h := send(t, clientOf(t, e.address, http2, nil), "GET http://a.test/", "X_Other: kept", "X-Role: forged",
			"X-Forwarded_For: forged", "X_Real_IP: forged", "Client_Cert: forged", "X-Auth_User: forged",
			"X-Forwarded-Prefix: forged").seen.Header
		if strings.Contains(fmt.Sprint(h), "forged") || h.Get("X_Other") != "kept" {
			t.Errorf("the backend got %v", h)
		}
	})
}

// A load balancer in front passes on headers that it does not know.
func TestGatewayThatVerifiesClientsTrustsNoOtherCertificate(t *testing.T) {
	e := newEdge(t, nil)
	e.configure(func(g *routing.Gateway) { g.TrustedHops = 1 })
	pair := e.certificate("a", "a.test")
	l := https("a", "", pair)
	l.ClientCAs = pair.Chain
	l.InsecureFallback = true
	e.listen(l)
	e.route(routing.KindHTTPRoute, "a", under("/", e.httpService(t, "a", nil, nil)))
	o := send(t, clientOf(t, e.address, false, trusting(pair)), "GET https://a.test/", "Client-Cert: forged",
		"Client-Cert-Chain: forged")
	want(t, "status and a forged header",
		fmt.Sprint(o.StatusCode, strings.Contains(fmt.Sprint(o.seen.Header), "forged")), "200 false")
}

func TestGatewayStreamsRejectUnknownFilters(t *testing.T) {
	e := newEdge(t, nil, routing.Listener{Name: "db", Protocol: routing.TCP})
	greeter := backend(t, func(c *net.TCPConn) { io.WriteString(c, "reached"); c.Close() })
	e.route(routing.KindTCPRoute, "db", routing.Rule{
		Filters: []routing.Filter{{}}, Backends: []routing.Backend{e.service("greeter", greeter)},
	})
	want(t, "response", exchangeRaw(t, e.address, ""), "")
}

func TestGatewayHandlesEveryTargetForm(t *testing.T) {
	e := newEdge(t, nil, plain)
	web := e.httpService(t, "web", nil, nil)
	e.route(routing.KindIngress, "web", routing.Rule{Host: "a.test", Backends: []routing.Backend{web}}, routing.Rule{
		Host: "closed.test", Closed: &routing.Closed{Status: 503},
	})
	for line, status := range map[string]int{
		"GET http://a.test/": 200, "GET http://closed.test/": 503, "OPTIONS *": 400, "CONNECT a.test:80": 405,
	} {
		conn := dial(t, e.address)
		io.WriteString(conn, line+" HTTP/1.1\r\nHost: a.test\r\n\r\n")
		response, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatal(line, err)
		}
		want(t, line, response.StatusCode, status)
	}
}

// Without its length, the backend would read the body as another request.
func TestAuthorizationServerCannotChangeFraming(t *testing.T) {
	e := newEdge(t, nil, plain)
	server := e.httpService(t, "auth", func(http.ResponseWriter, *http.Request) {}, nil)
	e.route(routing.KindIngress, "web", under("/", e.httpService(t, "web", nil, nil),
		routing.Filter{Auth: &routing.Auth{
			URL: "http://auth/", Backend: &server,
			ResponseHeaders: []string{"Content-Length", "Transfer-Encoding", "Host"},
		}}))
	bothVersions(t, func(t *testing.T, http2 bool) {
		want(t, "body", send(t, clientOf(t, e.address, http2, nil), "POST http://a.test/ text").seen.Body, "text")
	})
}
