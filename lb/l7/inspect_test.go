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

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/state"
	"causeway/policy"
	"causeway/policy/inspection"
)

const (
	toOrigin  = "serverNames: [api.example], originatingTLS: {secret: {name: origin-ca}}, "
	withPair  = "terminatingTLS: {secret: {name: pair}}, "
	onlyGET   = "rules: {http: [{method: GET}]}"
	anyMethod = "rules: {http: [{}]}"
	getAPI    = "GET https://api.example/a?b"
	postAPI   = "POST https://api.example/ body"
)

func wantFailure(t *testing.T, what string, err error, text string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(err), text) {
		t.Errorf("%s: got %v, want an error with %q", what, err, text)
	}
}

func TestInspectedRequests(t *testing.T) {
	for _, terminating := range []string{"", withPair} {
		bothVersions(t, func(t *testing.T, http2 bool) {
			in := newInspector(t)
			in.https(reporter("origin"), "h2", "http/1.1")
			cfg := in.trust("api.example")
			if pair := in.pair("pair", "api.example"); terminating != "" {
				cfg = trusting(pair)
			}
			cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
				t.Error("the client is asked for a certificate")
				return new(tls.Certificate), nil
			}
			in.enforce(toOrigin + terminating + onlyGET)
			c := in.connect(http2, cfg)
			got := send(t, c, getAPI)
			want(t, "URI", got.seen.Host+got.seen.URI, "api.example/a?b")
			want(t, "X-Forwarded-For", got.seen.Header.Get("X-Forwarded-For"), "")
			want(t, "POST", send(t, c, postAPI).StatusCode, 403)
			want(t, "another Host", send(t, c, getAPI, "Host: www.example").StatusCode, 403)

			in.enforce(toOrigin + terminating + anyMethod)
			want(t, "POST after a change", send(t, c, postAPI).seen.Body, "body")
			in.enforce(toOrigin + terminating + "rules: {http: [{method: POST}]}")
			want(t, "GET after a change", send(t, c, getAPI).StatusCode, 403)
			want(t, "connections to the origin", in.dials.Load(), 1)
		})
	}
}

func TestClientGetsOriginsProtocol(t *testing.T) {
	for _, protocols := range [][]string{{"h2", "http/1.1"}, {"http/1.1"}, {"http/1.1", "h2"}} {
		in := newInspector(t)
		in.https(reporter("origin"), protocols...)
		in.enforce(toOrigin + onlyGET)
		conn, err := in.handshake(in.trust("api.example", "h2", "http/1.1"))
		if err != nil {
			t.Fatal(err)
		}
		want(t, fmt.Sprint("ALPN of an origin with ",
			protocols), conn.ConnectionState().NegotiatedProtocol, protocols[0])
	}
}

func TestOtherNamesPassUntouched(t *testing.T) {
	in := newInspector(t)
	origin := in.https(reporter("origin"))
	in.enforce(toOrigin+onlyGET, `serverNames: ["*.example"]`)
	want(t, "another name", send(t, clientOf(t, in.address, false, trusting(origin)),
		"POST https://www.example/ body").seen.Body, "body")
	want(t, "the inspected name", send(t, in.connect(false, in.trust("api.example")), postAPI).StatusCode, 403)
	_, err := in.handshake(in.trust("other.test"))
	wantFailure(t, "a name without a rule", err, "unrecognized name")
}

func TestInspectionFailsClosed(t *testing.T) {
	in := newInspector(t)
	in.https(func(http.ResponseWriter, *http.Request) { t.Error("a request has reached the origin") })
	in.pair("stranger", "api.example")
	in.pair("narrow", "www.example")
	in.secrets["mismatched"] = map[string][]byte{
		"tls.crt": in.secrets["stranger"]["tls.crt"], "tls.key": in.secrets["narrow"]["tls.key"],
	}
	const ca, only = "originatingTLS: {secret: {name: origin-ca}}, ", "serverNames: [api.example], "
	for name, c := range map[string]struct{ rule, sni, alert string }{
		"origin of another CA": {only +
			"originatingTLS: {secret: {name: stranger}}, ", "api.example", "bad certificate"},
		"origin outside system roots": {only, "api.example", "bad certificate"},
		"origin with another name":    {"serverNames: [db.example], " + ca, "db.example", "bad certificate"},
		"missing CA": {only +
			"originatingTLS: {secret: {name: none}}, ", "api.example", "internal error"},
		"missing certificate": {toOrigin + withPair, "api.example", "internal error"},
		"key of another certificate": {toOrigin +
			"terminatingTLS: {secret: {name: mismatched}}, ", "api.example", "internal error"},
		"certificate for another name": {toOrigin +
			"terminatingTLS: {secret: {name: narrow}}, ", "api.example", "internal error"},
		"wildcard as the SNI": {`serverNames: ["*.api.example"], ` + ca, "*.api.example", "internal error"},
	} {
		in.enforce(c.rule + anyMethod)
		_, err := in.handshake(in.trust(c.sni))
		wantFailure(t, name, err, "remote error: tls: "+c.alert)
	}

	in.enforce(toOrigin + anyMethod)
	conn, err := in.handshake(in.trust("api.example"))
	if err != nil {
		t.Fatal(err)
	}
	io.WriteString(conn, "SSH-2.0-client\r\n")
	_, err = io.ReadAll(conn)
	wantFailure(t, "another protocol inside TLS", err, "reset")
	want(t, "plaintext", send(t, in.connect(false, nil), "GET http://api.example/").StatusCode, 403)
	local := in.observer.Stats(in.redirects).Local
	want(t, "recorded reasons", fmt.Sprint(local["origin certificate rejected"], local["TLS key unavailable"]), "3 5")
}

func TestKeysChangeUnderOpenConnections(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		in := newInspector(t)
		in.https(reporter("first"), "h2", "http/1.1")
		old := in.pair("pair", "api.example")
		in.enforce(toOrigin + withPair + anyMethod)
		c := in.connect(http2, trusting(old))
		want(t, "before", send(t, c, getAPI).seen.Backend, "first")

		renewed := in.pair("pair", "api.example")
		in.https(reporter("second"), "h2", "http/1.1")
		in.sendKeys()
		want(t, "the open connection", send(t, c, getAPI).seen.Backend, "second")
		want(t, "a new connection", send(t, in.connect(http2, trusting(renewed)), getAPI).StatusCode, 200)

		// A restarted agent that cannot reach the controller.
		in.feed.apply([]state.Update{{Reset: true}, {Keys: &inspection.Keys{Keep: inspection.Uses(in.rules)}}})
		want(t, "with retained keys", send(t, in.connect(http2, trusting(renewed)), getAPI).StatusCode, 200)

		delete(in.secrets, "origin-ca")
		in.sendKeys()
		want(t, "without the origin's CA", send(t, c, getAPI).StatusCode, 503)
	})
}

func TestHeaderSecrets(t *testing.T) {
	const rules = `rules: {http: [{path: /in, headerMatches: [{name: X-Key, secret: {name: token}}]},
		{path: /fallback, headerMatches: [{name: X-Key, secret: {name: none}, value: spare}]},
		{path: /edit, headerMatches: [{name: Authorization, secret: {name: token}, mismatch: REPLACE},
			{name: X-Add, value: v, mismatch: ADD}, {name: X-Delete, value: v, mismatch: DELETE}, {name: X-Log, value: v, mismatch: LOG}]}]}`
	for name, c := range map[string]struct{ tls, scheme string }{
		"plaintext":  {"", "http"},
		"originated": {"originatingTLS: {secret: {name: origin-ca}}, ", "http"},
		"inspected":  {toOrigin, "https"},
	} {
		t.Run(name, func(t *testing.T) {
			bothVersions(t, func(t *testing.T, http2 bool) {
				in := newInspector(t)
				in.https(reporter("origin"), "h2", "http/1.1")
				if c.tls == "" {
					in.serve(reporter("origin"), nil)
				}
				in.secrets["token"] = map[string][]byte{"value": []byte("s3cret")}
				in.enforce(c.tls + strings.Join(strings.Fields(rules), " "))
				var cfg *tls.Config
				if c.scheme == "https" {
					cfg = in.trust("api.example")
				}
				client := in.connect(http2, cfg)
				get := "GET " + c.scheme + "://api.example"
				want(t, "the right value", send(t, client, get+"/in", "X-Key: s3cret").StatusCode, 200)
				want(t, "a wrong value", send(t, client, get+"/in", "X-Key: guess").StatusCode, 403)
				want(t, "a second value", send(t, client, get+"/in", "X-Key: s3cret", "X-Key: guess").StatusCode, 403)
				want(t, "the fallback", send(t, client, get+"/fallback", "X-Key: spare").StatusCode, 200)
				h := send(t, client, get+"/edit", "Authorization: dummy", "X-Add: w", "X-Delete: w",
					"X-Log: w").seen.Header
				want(t, "edits", fmt.Sprint(h["Authorization"], h["X-Add"], h["X-Delete"], h["X-Log"]),
					"[s3cret] [w v] [] [w]")
				if name == "originated" {
					want(t, "a Host that the origin cannot prove",
						send(t, client, get+"/edit", "Host: db.example").StatusCode, 503)
				}
			})
		})
	}
}

func TestTrafficWaitsForKeys(t *testing.T) {
	in := newInspector(t)
	in.https(reporter("origin"))
	in.enforceWithoutKeys(toOrigin + anyMethod)
	tcp, err := net.Dial("tcp", in.address)
	if err != nil {
		t.Fatal(err)
	}
	defer tcp.Close()
	if err := tls.Client(afterWrite{tcp, in.sendKeys}, in.trust("api.example")).Handshake(); err != nil {
		t.Error(err)
	}
}

type afterWrite struct {
	net.Conn
	do func()
}

func (c afterWrite) Write(p []byte) (int, error) {
	defer c.do()
	return c.Conn.Write(p)
}

func TestIngressTermination(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		in := newInspector(t)
		in.direction = policy.Ingress
		in.serve(reporter("pod"), nil)
		pair := in.pair("pair", "api.example")
		client := newKeyPair(t, "client")
		in.secrets["pair"]["clients"] = []byte(client.Chain)
		in.enforce(withPair + onlyGET)
		anonymous := in.connect(http2, trusting(pair))
		want(t, "a plaintext pod", send(t, anonymous, getAPI).seen.Backend, "pod")

		in.enforce("terminatingTLS: {secret: {name: pair}, trustedCA: clients}, " + onlyGET)
		want(t, "an open connection without a certificate", send(t, anonymous, getAPI).StatusCode, 403)
		request, _ := http.NewRequestWithContext(t.Context(), "GET", "https://api.example/", nil)
		if _, err := clientOf(t, in.address, http2, trusting(pair)).RoundTrip(request); err == nil {
			t.Error("a client without a certificate gets a response")
		}
		cfg := trusting(pair)
		cfg.Certificates = []tls.Certificate{client.tls}
		want(t, "with a certificate", send(t, in.connect(http2, cfg), getAPI).StatusCode, 200)
	})
}

func TestOnlyThePolicysProxyMarksADenial(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		in := newInspector(t)
		in.direction = policy.Ingress
		in.serve(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set(exchange.DenialHeader, exchange.DenialValue)
			w.WriteHeader(http.StatusForbidden)
		}, nil)
		pair := in.pair("pair", "api.example")
		in.enforce(withPair + onlyGET)

		mark := func(request string) string {
			response := send(t, in.connect(http2, trusting(pair)), request)
			want(t, request, response.StatusCode, 403)
			return response.Header.Get(exchange.DenialHeader)
		}
		want(t, "the application's mark", mark(getAPI), "")
		want(t, "the policy's mark", mark("POST https://api.example/"), exchange.DenialValue)
	})
}

func TestOriginGetsClientCertificate(t *testing.T) {
	in := newInspector(t)
	origin := newKeyPair(t, "origin", "api.example")
	own := in.pair("origin-ca")
	in.secrets["origin-ca"]["ca.crt"] = []byte(origin.Chain)
	in.serve(reporter("origin"), &tls.Config{
		Certificates: []tls.Certificate{origin.tls}, ClientAuth: tls.RequireAndVerifyClientCert,
		ClientCAs: trusting(own).RootCAs,
	})
	in.enforce(toOrigin + onlyGET)
	want(t, "client", send(t, in.connect(false, in.trust("api.example")), getAPI).seen.Client, "origin-ca")
}

// upper responds to all input once it has ended, which needs half-close.
func upper(w io.WriteCloser, r io.Reader) {
	all, _ := io.ReadAll(r)
	io.WriteString(w, strings.ToUpper(string(all)))
	w.Close()
}

func wantUpper(t *testing.T, conn *tls.Conn, r io.Reader) {
	t.Helper()
	io.WriteString(conn, "hello")
	conn.CloseWrite()
	got, err := io.ReadAll(r)
	want(t, "response after half-close", fmt.Sprint(string(got), " ", err), "HELLO <nil>")
}

func TestInspectedWebSocket(t *testing.T) {
	in := newInspector(t)
	in.https(func(w http.ResponseWriter, _ *http.Request) {
		conn, buffered, _ := http.NewResponseController(w).Hijack()
		io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		upper(conn, buffered)
	})
	in.enforce(toOrigin + onlyGET)
	conn, err := in.handshake(in.trust("api.example", "http/1.1"))
	if err != nil {
		t.Fatal(err)
	}
	io.WriteString(conn, "GET / HTTP/1.1\r\nHost: api.example\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	r := bufio.NewReader(conn)
	if response, err := http.ReadResponse(r, nil); err != nil || response.StatusCode != 101 {
		t.Fatal(response, err)
	}
	wantUpper(t, conn, r)
}

func TestTerminatedStream(t *testing.T) {
	in := newInspector(t)
	origin := in.https(nil)
	pair := in.pair("pair", "api.example")
	in.origin.Store(new(backend(t, func(c *net.TCPConn) {
		conn := tls.Server(c, &tls.Config{Certificates: []tls.Certificate{origin.tls}, NextProtos: []string{"custom"}})
		io.WriteString(conn, "+")
		upper(conn, conn)
	}).String()))
	in.enforce(toOrigin + withPair)
	cfg := trusting(pair)
	cfg.ServerName = "api.example"
	cfg.NextProtos = []string{"custom"}
	var conns [2]*tls.Conn
	for i := range conns {
		var err error
		if conns[i], err = in.handshake(cfg); err == nil {
			_, err = conns[i].Read(make([]byte, 1)) // The server speaks first.
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	want(t, "ALPN", conns[0].ConnectionState().NegotiatedProtocol, "custom")
	wantUpper(t, conns[0], conns[0])

	in.enforce(toOrigin + withPair + anyMethod)
	_, err := io.ReadAll(conns[1])
	wantFailure(t, "a stream after HTTP rules are added", err, "reset")
}
