package l7

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"testing"
	"time"

	"causeway/identity/pki"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

var edgeID = routing.ID{Kind: routing.KindGateway, Namespace: "infra", Name: "edge"}

// edge is a gateway proxy with one Gateway, whose port 8443 is a node port on
// the loopback interface.
type edge struct {
	*running
	t       *testing.T
	address string
	row     routing.Gateway
}

func newEdge(t *testing.T, change func(*Config), listeners ...routing.Listener) *edge {
	t.Helper()
	l := listen(t)
	cfg := Config{
		Gateway: true, Listeners: []net.Listener{l}, Limits: exchange.GatewayLimits(),
		File: stateFile(t, []state.Update{{Reset: true}, {Self: &state.Self{Cluster: "east"}}}),
	}
	if change != nil {
		change(&cfg)
	}
	e := &edge{running: startWith(t, defaultEngines, cfg), t: t, address: l.Addr().String()}
	<-e.acceptor.started
	e.row = routing.Gateway{
		ID: edgeID, Ports: []routing.Port{{Protocol: l4.TCP, Number: 8443, NodePort: addr(t, e.address).Port()}},
	}
	e.configure(func(*routing.Gateway) {})
	e.listen(listeners...)
	return e
}

func (e *edge) put(c routing.Change) { e.feed.apply([]state.Update{{Routing: &c}}) }

func (e *edge) configure(change func(*routing.Gateway)) {
	row := e.row
	change(&row)
	e.put(routing.Change{Gateway: &row})
}

func (e *edge) listen(listeners ...routing.Listener) {
	for i := range listeners {
		listeners[i].Port = 8443
	}
	e.put(routing.Change{Listeners: &routing.Listeners{ID: edgeID, Gateway: edgeID, Listeners: listeners}})
}

// route replaces the one route of a listener.
func (e *edge) route(kind, listener string, rules ...routing.Rule) {
	e.put(routing.Change{Route: &routing.Route{
		ID:      routing.ID{Kind: kind, Namespace: "shop", Name: listener},
		Parents: []routing.Parent{{Listener: routing.ListenerKey{Of: edgeID, Name: listener}}}, Rules: rules,
	}})
}

// service declares a Service with one endpoint.
func (r *running) service(name string, at netip.AddrPort) routing.Backend {
	port := routing.ServicePort{Service: lb.Name{Namespace: "shop", Name: name}, Port: "80"}
	key := port.Key(l4.TCP, lb.IPv4)
	r.feed.apply([]state.Update{
		{Route: &lb.Route{Port: key, Options: lb.DefaultL7Options()}},
		{Target: &lb.Target{
			Port: key, Address: at.Addr(), Number: at.Port(), Cluster: "west",
		}},
	})
	return routing.Backend{ServicePort: port, Weight: 1}
}

// seen is a request as a backend has received it.
type seen struct {
	Backend, Host, URI, Body, Client string
	Header                           http.Header
}

func describe(name string, r *http.Request) seen {
	body, _ := io.ReadAll(r.Body)
	s := seen{Backend: name, Host: r.Host, URI: r.RequestURI, Body: string(body), Header: r.Header}
	if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
		s.Client = r.TLS.PeerCertificates[0].Subject.CommonName
	}
	return s
}

func reporter(name string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) { json.NewEncoder(w).Encode(describe(name, r)) }
}

// httpService declares a Service that speaks HTTP/1 and HTTP/2, over TLS if config
// is set. Without a handler it responds with the request that it received.
func (r *running) httpService(t *testing.T, name string, h http.HandlerFunc, config *tls.Config) routing.Backend {
	if h == nil {
		h = reporter(name)
	}
	s := httptest.NewUnstartedServer(h)
	s.TLS = config
	if config != nil {
		s.Config.ErrorLog = log.New(io.Discard, "", 0) // Handshakes are meant to fail.
		s.StartTLS()
	} else {
		s.Config.Protocols = new(http.Protocols)
		s.Config.Protocols.SetHTTP1(true)
		s.Config.Protocols.SetUnencryptedHTTP2(true)
		s.Start()
	}
	t.Cleanup(s.Close)
	return r.service(name, addr(t, s.Listener.Addr().String()))
}

// clientOf sends every request to one address, regardless of its URL.
func clientOf(t *testing.T, address string, http2 bool, config *tls.Config) *http.Transport {
	c := &http.Transport{TLSClientConfig: config, Protocols: new(http.Protocols), DialContext: func(
		ctx context.Context, _, _ string,
	) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	}}
	c.Protocols.SetHTTP1(!http2)
	c.Protocols.SetHTTP2(http2)
	c.Protocols.SetUnencryptedHTTP2(http2)
	t.Cleanup(c.CloseIdleConnections)
	return c
}

type outcome struct {
	*http.Response
	seen seen
}

// send sends "METHOD URL" with headers in the form "Name: value".
func send(t *testing.T, c http.RoundTripper, line string, headers ...string) outcome {
	t.Helper()
	words := strings.SplitN(line, " ", 3)
	var body io.Reader
	if len(words) == 3 {
		body = strings.NewReader(words[2])
	}
	request, err := http.NewRequestWithContext(t.Context(), words[0], words[1], body)
	if err != nil {
		t.Fatal(err)
	}
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		if name == "Host" {
			request.Host = value
		} else {
			request.Header.Add(name, value)
		}
	}
	response, err := c.RoundTrip(request)
	if err != nil {
		t.Fatalf("%s: %v", line, err)
	}
	defer response.Body.Close()
	o := outcome{Response: response}
	all, _ := io.ReadAll(response.Body)
	_ = json.Unmarshal(all, &o.seen) // The gateway's own responses leave it empty.
	return o
}

// bothVersions runs a test with an HTTP/1 and an HTTP/2 client.
func bothVersions(t *testing.T, test func(t *testing.T, http2 bool)) {
	t.Run("HTTP1", func(t *testing.T) { test(t, false) })
	t.Run("HTTP2", func(t *testing.T) { test(t, true) })
}

func want[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

// keyPair is a self-signed certificate, which is its own CA.
type keyPair struct {
	routing.Certificate
	tls tls.Certificate
}

func newKeyPair(t *testing.T, name string, hosts ...string) keyPair {
	t.Helper()
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, DNSNames: hosts,
		URIs:      []*url.URL{{Scheme: "spiffe", Host: "shop", Path: "/" + name}},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
	}
	signed, err := pki.SelfSigned(template)
	if err != nil {
		t.Fatal(err)
	}
	pair, _ := signed.TLS()
	return keyPair{routing.Certificate{
		ID: routing.ID{Kind: routing.KindSecret, Namespace: "infra", Name: name}, Chain: string(signed.Cert),
		Key: string(signed.Key),
	}, pair}
}

func (e *edge) certificate(name string, hosts ...string) keyPair {
	pair := newKeyPair(e.t, name, hosts...)
	e.put(routing.Change{Certificate: &pair.Certificate})
	return pair
}

func trusting(pairs ...keyPair) *tls.Config {
	cfg := &tls.Config{RootCAs: x509.NewCertPool()}
	for _, p := range pairs {
		cfg.RootCAs.AddCert(p.tls.Leaf)
	}
	return cfg
}

func under(prefix string, b routing.Backend, filters ...routing.Filter) routing.Rule {
	return routing.Rule{
		Name: prefix, Matches: []routing.Match{{PathType: routing.Prefix, Path: prefix}},
		Backends: []routing.Backend{b}, Filters: filters,
	}
}

func cidrs(texts ...string) (all []netip.Prefix) {
	for _, text := range texts {
		all = append(all, netip.MustParsePrefix(text))
	}
	return all
}
