package xds

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	cluster "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	core "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpoint "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	upstream "github.com/envoyproxy/go-control-plane/envoy/extensions/upstreams/http/v3"
	discovery "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"github.com/envoyproxy/go-control-plane/pkg/resource/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/test/bufconn"

	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
)

// envoy is a state-of-the-world xDS client that behaves like Envoy.
type envoy struct {
	t      testing.TB
	stream discovery.AggregatedDiscoveryService_StreamAggregatedResourcesClient
}

func (e envoy) ask(kind string, last *discovery.DiscoveryResponse, names ...string) {
	e.t.Helper()
	r := &discovery.DiscoveryRequest{TypeUrl: kind, Node: &core.Node{Id: "envoy"}, ResourceNames: names,
		VersionInfo: last.GetVersionInfo(), ResponseNonce: last.GetNonce()}
	if err := e.stream.Send(r); err != nil {
		e.t.Fatal(err)
	}
}

// get waits for the next response, and checks its type and resources.
func (e envoy) get(kind string, names ...string) *discovery.DiscoveryResponse {
	e.t.Helper()
	r, err := e.stream.Recv()
	if err != nil {
		e.t.Fatal(err)
	}
	var got []string
	for _, packed := range r.GetResources() {
		switch m, err := packed.UnmarshalNew(); m := m.(type) {
		case *cluster.Cluster:
			got = append(got, m.GetName())
		case *endpoint.ClusterLoadAssignment:
			got = append(got, m.GetClusterName())
		default:
			e.t.Fatal(m, err)
		}
	}
	slices.Sort(got)
	if r.GetTypeUrl() != kind || !slices.Equal(got, names) {
		e.t.Fatalf("got %s %v, want %s %v", r.GetTypeUrl(), got, kind, names)
	}
	return r
}

// Envoy requests the endpoints of a changed cluster even though it has them,
// and does not use the cluster until they arrive.
func TestWarmingClustersGetTheirEndpoints(t *testing.T) {
	m := newMesh(t)
	east := startBackend(t, "east")
	west := startBackend(t, "west")
	m.set(lb.DefaultL7Options(), east)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	stream, err := m.dial(&tls.Config{
		RootCAs: m.roots, Certificates: []tls.Certificate{m.leaf},
	}).StreamAggregatedResources(ctx)
	if err != nil {
		t.Fatal(err)
	}
	e := envoy{t, stream}
	name := shopPort.String()
	e.ask(resource.ClusterType, nil)
	clusters := e.get(resource.ClusterType, name)
	e.ask(resource.ClusterType, clusters)
	e.ask(resource.EndpointType, nil, name)
	endpoints := e.get(resource.EndpointType, name)
	e.ask(resource.EndpointType, endpoints, name)

	o := lb.DefaultL7Options()
	o.Algorithm = lb.LeastRequest
	m.set(o, east)
	clusters = e.get(resource.ClusterType, name)
	e.ask(resource.ClusterType, clusters)
	e.ask(resource.EndpointType, endpoints, name) // The cluster is warming.
	before := endpoints
	endpoints = e.get(resource.EndpointType, name)

	// The same, with another endpoint update in flight.
	e.ask(resource.EndpointType, before, name)
	e.ask(resource.EndpointType, endpoints, name)
	endpoints = e.get(resource.EndpointType, name)
	e.ask(resource.EndpointType, endpoints, name)

	// Acknowledged resources are not resent: the next response is for the next
	// change.
	m.set(o, east, west)
	if next := e.get(resource.EndpointType, name); next.GetVersionInfo() == endpoints.GetVersionInfo() {
		t.Error("endpoints were sent again that nobody has asked for")
	}
}

// A client that sends a keepalive PING every 30 s, as Envoy's documentation
// suggests, keeps its connection.
func TestEnvoyMayPing(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		listener := bufconn.Listen(1 << 20)
		m := newMeshAt(t, listener)
		m.set(lb.DefaultL7Options())
		conn, err := grpc.NewClient("passthrough:///127.0.0.1",
			grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
				return listener.DialContext(ctx)
			}),
			grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{
				RootCAs: m.roots, Certificates: []tls.Certificate{m.leaf}, ServerName: "127.0.0.1",
			})),
			grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 30 * time.Second, Timeout: 5 * time.Second}))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		stream, err := discovery.NewAggregatedDiscoveryServiceClient(conn).StreamAggregatedResources(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		e := envoy{t, stream}
		e.ask(resource.ClusterType, nil)
		e.ask(resource.ClusterType, e.get(resource.ClusterType, shopPort.String()))
		time.Sleep(time.Hour) // fake time
		o := lb.DefaultL7Options()
		o.Algorithm = lb.Random
		m.set(o)
		e.get(resource.ClusterType, shopPort.String())
	})
}

// net/http rejects an invalid Host header.
func TestHealthChecksNameAHost(t *testing.T) {
	backend := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer backend.Close()
	route := lb.Route{Port: shopPort}
	route.Options.Health = lb.HealthCheck{Kind: lb.HealthHTTP, Path: "/", Interval: time.Second, Timeout: time.Second}
	check := clusterOf(&route).GetHealthChecks()[0].GetHttpHealthCheck()
	r, err := http.NewRequest("GET", backend.URL+check.GetPath(), nil)
	if err != nil {
		t.Fatal(err)
	}
	r.Host = check.GetHost()
	if r.Host == "" {
		r.Host = clusterOf(&route).GetName() // as Envoy does
	}
	a, err := backend.Client().Do(r)
	if err != nil {
		t.Fatal(err)
	}
	a.Body.Close()
	if a.StatusCode != http.StatusOK || r.Host != "shop.web" {
		t.Errorf("a check with the host %q is answered by %s", r.Host, a.Status)
	}
}

// This matches the node proxy.
func TestPlain500sEjectNobody(t *testing.T) {
	o := clusterOf(&lb.Route{Port: shopPort, Options: lb.DefaultL7Options()}).GetOutlierDetection()
	if enforced := o.GetEnforcingConsecutive_5Xx(); enforced == nil || enforced.GetValue() != 0 { // the default is 100
		t.Errorf("got %v", o)
	}
	if o.GetConsecutiveGatewayFailure().GetValue() != 5 || o.GetEnforcingConsecutiveGatewayFailure().GetValue() != 100 {
		t.Errorf("got %v", o)
	}
}

// The Service's idle timeout overrides Envoy's default.
func TestQuietStreams(t *testing.T) {
	for _, idle := range []time.Duration{0, time.Hour} {
		o := lb.DefaultL7Options()
		o.IdleTimeout = idle
		action := routeOf(&lb.Route{Port: shopPort, Options: o}).GetVirtualHosts()[0].GetRoutes()[0].GetRoute()
		if got := action.GetIdleTimeout(); got == nil || got.AsDuration() != idle {
			t.Errorf("got %v", got)
		}
	}
}

// The upstream protocol does not depend on that of Envoy's clients.
func TestEnvoySpeaksWhatBackendsDo(t *testing.T) {
	for app, want := range map[lb.AppProtocol]string{
		lb.AppUnknown: "as the client", lb.AppHTTP: "as the client", lb.AppHTTP1: "HTTP/1", lb.AppHTTP2: "HTTP/2",
	} {
		options := new(upstream.HttpProtocolOptions)
		all := clusterOf(&lb.Route{Port: shopPort, App: app}).GetTypedExtensionProtocolOptions()
		if err := all["envoy.extensions.upstreams.http.v3.HttpProtocolOptions"].UnmarshalTo(options); err != nil {
			t.Fatal(err)
		}
		got := "nothing"
		switch explicit := options.GetExplicitHttpConfig(); {
		case explicit.GetHttpProtocolOptions() != nil:
			got = "HTTP/1"
		case explicit.GetHttp2ProtocolOptions() != nil:
			got = "HTTP/2"
		case options.GetUseDownstreamProtocolConfig().GetHttp2ProtocolOptions() != nil:
			got = "as the client"
		}
		if got != want {
			t.Errorf("backends of %q are spoken to by %s, want %s", app, got, want)
		}
	}
}
