package envoy_test

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/gateway"
	"causeway/lb/gateway/envoyconfig"
	"causeway/lb/l7"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

// config is a CiliumEnvoyConfig for Service default/web. Its fields are YAML in
// flow style, to be inserted at the level that they name.
type config struct {
	spec, listener, manager string
	// filters go before the router.
	filters string
	// table is the route configuration. hosts replaces its one virtual host, which
	// has the fields in host, and routes.
	table, hosts, host, routes string
	// cluster has more fields of cluster default/a. The others are default/b and
	// default/authz.
	cluster, resources string
}

const (
	types      = "type.googleapis.com/envoy."
	httpTypes  = types + "extensions.filters.http."
	toA        = "route: {cluster: default/a}"
	everything = "{match: {prefix: /}, " + toA + "}"
	always     = "{default_value: {numerator: 100}}"
)

// join makes a list of the parts that are not empty.
func join(parts ...string) string {
	var list []string
	for _, part := range parts {
		if part != "" {
			list = append(list, part)
		}
	}
	return strings.Join(list, ", ")
}

// filter returns an item of http_filters. kind is like "cors.v3.Cors".
func filter(name, kind, fields string) string {
	return fmt.Sprintf("{name: %s, typed_config: {%s}}", name, join(`"@type": `+httpTypes+kind, fields))
}

func perFilter(name, kind, fields string) string {
	return fmt.Sprintf("typed_per_filter_config: {%s: {%s}}", name, join(`"@type": `+httpTypes+kind, fields))
}

func cluster(name, fields string) string {
	return "{" + join(`"@type": `+types+"config.cluster.v3.Cluster, type: EDS, name: "+name, fields) + "}"
}

func (c config) String() string {
	host := "{" + join(`name: all, domains: ["*"], routes: [`+cmp.Or(c.routes, everything)+"]", c.host) + "}"
	manager := join(`"@type": `+types+"extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
		"stat_prefix: web, rds: {route_config_name: table}", c.manager,
		"http_filters: ["+join(c.filters, filter("envoy.filters.http.router", "router.v3.Router", ""))+"]")
	return "{kind: CiliumEnvoyConfig, metadata: {namespace: default, name: config}, spec: {" + join(
		cmp.Or(c.spec, "services: [{name: web}]"), "resources: ["+join(
			"{"+join(`"@type": `+types+"config.listener.v3.Listener, name: web", c.listener,
				"filter_chains: [{filters: [{name: manager, typed_config: {"+manager+"}}]}]")+"}",
			"{"+join(`"@type": `+types+"config.route.v3.RouteConfiguration, name: table", c.table,
				"virtual_hosts: ["+cmp.Or(c.hosts, host)+"]")+"}",
			cluster("default/a", c.cluster), cluster("default/b", ""), cluster("default/authz", ""), c.resources,
		)+"]") + "}}"
}

func parse(t testing.TB, manifest string) gateway.Object {
	t.Helper()
	var o envoyconfig.CiliumEnvoyConfig
	if err := yaml.Unmarshal([]byte(manifest), &o); err != nil {
		t.Fatalf("%v in %s", err, manifest)
	}
	if o.Kind == routing.KindClusterwideEnvoyConfig {
		return (*envoyconfig.CiliumClusterwideEnvoyConfig)(&o)
	}
	o.Namespace = cmp.Or(o.Namespace, "default")
	return &o
}

// service is a Service in namespace default, with one port. Each handler is an
// endpoint, and without any it has one that reports the request.
type service struct {
	name     string
	handlers []http.HandlerFunc
	tls      *tls.Config
}

func (s service) object() *corev1.Service {
	return &corev1.Service{
		Namespace: "default", Name: s.name,
		Spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{{Name: "http", Port: 80}}},
	}
}

// translate also provides the Services that a [config] names.
func translate(o gateway.Object, others ...gateway.Object) (envoyconfig.Report, []routing.Change) {
	translator := gateway.New(gateway.Config{})
	for _, name := range []string{"web", "a", "b", "authz"} {
		translator.Put(service{name: name}.object())
	}
	for _, other := range append(others, o) {
		translator.Put(other)
	}
	rows := translator.Flush(time.Unix(1_800_000_000, 0)).Rows
	report, _ := translator.EnvoyReport(routing.ID{
		Kind: envoyconfig.Fields(o).Kind, Namespace: o.GetNamespace(), Name: o.GetName(),
	})
	return report, rows
}

// mesh is a real proxy, and a client of its Services.
type mesh struct {
	t         *testing.T
	report    envoyconfig.Report
	transport *http.Transport
}

// bothVersions runs a test with an HTTP/1 and an HTTP/2 client.
func bothVersions(t *testing.T, test func(t *testing.T, http2 bool)) {
	t.Run("HTTP1", func(t *testing.T) { test(t, false) })
	t.Run("HTTP2", func(t *testing.T) { test(t, true) })
}

// serve runs a proxy with a config, which must be served. services replace or add
// to those that the config names.
func serve(t *testing.T, http2 bool, c config, services ...service) *mesh {
	t.Helper()
	return serveObjects(t, http2, services, parse(t, c.String()))
}

func serveObjects(t *testing.T, http2 bool, services []service, o gateway.Object, others ...gateway.Object) *mesh {
	t.Helper()
	all := map[string]service{"web": {name: "web"}, "a": {name: "a"}, "b": {name: "b"}, "authz": {name: "authz"}}
	for _, s := range services {
		all[s.name], others = s, append(others, s.object())
	}
	report, rows := translate(o, others...)
	if report.Verdict == envoyconfig.Works || report.Verdict == envoyconfig.Differs {
		checkAgainstProtos(t, o)
	}

	cfg := l7.Config{
		Limits: exchange.DefaultLimits(), File: filepath.Join(t.TempDir(), "state"), StopTime: time.Millisecond,
		Log: slog.New(slog.DiscardHandler),
	}
	updates := []state.Update{{Reset: true}, {Self: &state.Self{Cluster: "east", Node: "node1"}}}
	frontends := map[string]string{}
	for name, s := range all {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		cfg.Listeners, frontends[name] = append(cfg.Listeners, listener), listener.Addr().String()
		updates = append(updates, s.start(t, netip.MustParseAddrPort(frontends[name]))...)
	}
	for i := range rows {
		updates = append(updates, state.Update{Routing: &rows[i]})
	}
	line, err := json.Marshal(append(updates, state.Update{Synced: true}))
	if err = cmp.Or(err, os.WriteFile(cfg.File, line, 0o600)); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- l7.Run(ctx, cfg) }()

	m := &mesh{t: t, report: report, transport: &http.Transport{
		Protocols: new(http.Protocols), DisableCompression: true,
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			name, _, _ := strings.Cut(address, ":")
			return new(net.Dialer).DialContext(ctx, network, frontends[name])
		},
	}}
	m.transport.Protocols.SetHTTP1(!http2)
	m.transport.Protocols.SetUnencryptedHTTP2(http2)
	t.Cleanup(func() {
		m.transport.CloseIdleConnections()
		stop()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return m
}

// start runs the endpoints, and returns what an agent would tell the proxy. They
// are in another cluster, as a global Service's may be.
func (s service) start(t *testing.T, frontend netip.AddrPort) []state.Update {
	key := lb.PortKey{Service: lb.Name{Namespace: "default", Name: s.name}, Port: "http", Protocol: l4.TCP,
		Family: lb.IPv4}
	updates := []state.Update{
		{Route: &lb.Route{Port: key, Number: 80, Options: lb.DefaultL7Options()}},
		{Frontend: &lb.Frontend{
			Address: frontend.Addr(), Port: frontend.Port(), Protocol: l4.TCP,
			ServicePort: key, L7: true,
		}},
	}
	if s.handlers == nil {
		s.handlers = []http.HandlerFunc{reporter(s.name)}
	}
	for _, handler := range s.handlers {
		server := httptest.NewUnstartedServer(handler)
		server.Config.ErrorLog = log.New(io.Discard, "", 0)
		server.TLS = s.tls
		if s.tls != nil {
			server.EnableHTTP2 = true
			server.TLS.NextProtos = []string{"h2", "http/1.1"}
			server.StartTLS()
		} else {
			server.Config.Protocols = new(http.Protocols)
			server.Config.Protocols.SetHTTP1(true)
			server.Config.Protocols.SetUnencryptedHTTP2(true)
			server.Start()
		}
		t.Cleanup(server.Close)
		at := netip.MustParseAddrPort(server.Listener.Addr().String())
		updates = append(updates, state.Update{Target: &lb.Target{
			Port: key, Address: at.Addr(), Number: at.Port(), Cluster: "west",
		}})
	}
	return updates
}

// seen is a request as a backend has received it.
type seen struct {
	Backend, Host, URI, Proto, Client string
	Header                            http.Header
}

func reporter(name string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		s := seen{Backend: name, Host: r.Host, URI: r.RequestURI, Proto: r.Proto, Header: r.Header}
		if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
			s.Client = r.TLS.PeerCertificates[0].Subject.CommonName
		}
		io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("X-Backend", name)
		json.NewEncoder(w).Encode(s)
	}
}

type response struct {
	*http.Response
	body string
	seen seen
}

// String is the status or, for a backend's response, its name and what it got.
func (r response) String() string {
	if r.seen.Backend == "" {
		return fmt.Sprint(r.StatusCode)
	}
	return r.seen.Backend + " " + r.seen.URI
}

// send sends "METHOD SERVICE/PATH [BODY]" with headers of the form "Name: value".
// It may be called concurrently.
func (m *mesh) send(line string, headers ...string) (r response) {
	m.t.Helper()
	words := append(strings.SplitN(line, " ", 3), "")
	request, err := http.NewRequestWithContext(m.t.Context(), words[0], "http://"+words[1], strings.NewReader(words[2]))
	if err == nil {
		for _, h := range headers {
			if name, value, _ := strings.Cut(h, ": "); name == "Host" {
				request.Host = value
			} else {
				request.Header.Add(name, value)
			}
		}
		r.Response, err = m.transport.RoundTrip(request)
	}
	if err != nil {
		m.t.Errorf("%s: %v", line, err)
		return response{Response: &http.Response{}}
	}
	defer r.Body.Close()
	body, _ := io.ReadAll(r.Body)
	r.body = string(body)
	_ = json.Unmarshal(body, &r.seen) // The proxy's own responses leave it empty.
	return r
}

// expect checks the [response.String] of a request.
func (m *mesh) expect(wanted, line string, headers ...string) response {
	m.t.Helper()
	got := m.send(line, headers...)
	if got.String() != wanted {
		m.t.Errorf("%s %q: got %s (%.80q), want %s; the object %s: %v",
			line, headers, got, got.body, wanted, m.report.Verdict, m.report.Findings)
	}
	return got
}

// tally counts the responses to n requests.
func (m *mesh) tally(n int, line string, headers ...string) map[string]int {
	counts := map[string]int{}
	for range n {
		counts[m.send(line, headers...).String()]++
	}
	return counts
}

func want[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

// wantShare allows for the proxy's split, which is even to within a few requests.
func wantShare(t *testing.T, counts map[string]int, key string, share int) {
	t.Helper()
	if got := counts[key]; got < share-5 || got > share+5 {
		t.Errorf("%s got %d requests, want about %d: %v", key, got, share, counts)
	}
}
