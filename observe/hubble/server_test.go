package hubble

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	flowpb "github.com/cilium/cilium/api/v1/flow"
	observerpb "github.com/cilium/cilium/api/v1/observer"
	relaypb "github.com/cilium/cilium/api/v1/relay"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"causeway/identity/pki"
	"causeway/internal/dev/testenv/bubble"
	"causeway/observe/flow"
)

// requests returns requests for the paths /from to /to-1. Three share each time.
func requests(from, to int) (all []*flow.Record) {
	for i := from; i < to; i++ {
		all = append(all, complete(&flow.Record{
			Time: epoch.Add(time.Duration(i/3) * time.Millisecond), Kind: flow.KindRequest,
			Request: &flow.Request{Method: "GET", Path: fmt.Sprint("/", i), Status: 200},
		}))
	}
	return all
}

func urlsOf(flows []*flowpb.Flow) (all []string) {
	for _, f := range flows {
		all = append(all, strings.TrimPrefix(f.GetL7().GetHttp().GetUrl(), "http://")+" "+f.GetL7().GetType().String())
	}
	return all
}

func TestLastCountsMatchingFlows(t *testing.T) {
	c := connect(t, newStore(3000, requests(0, 3000)...))
	// Only the server applies this filter, and the matches are the oldest records.
	got := urlsOf(must(read(open(t, c, parse(`"number": 3, "whitelist": [{"http_url": ["/[0-9]$"]}]`)), -1)))
	if want := []string{"/8 RESPONSE", "/9 REQUEST", "/9 RESPONSE"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	const n = maxHeld + 3
	got = urlsOf(must(read(open(t, c, parse(fmt.Sprint(`"field_mask": "l7", "number": `, n))), -1)))
	if first := fmt.Sprintf("/%d RESPONSE", 2999-n/2); len(got) != n || got[0] != first || got[n-1] != "/2999 RESPONSE" {
		t.Errorf("got %d flows from %s to %s, want %d from %s", len(got), got[0], got[len(got)-1], n, first)
	}
}

func TestFollowContinuesAfterLast(t *testing.T) {
	for number, old := range map[string]int{"3": 3, "100": 18, "18446744073709551615": 18} {
		store := newStore(100, requests(0, 9)...)
		stream := open(t, connect(t, store), parse(`"follow": true, "number": `+number))
		got := must(read(stream, old))
		store.Add(requests(9, 10)...)
		got = append(got, must(read(stream, 2))...)
		var all []*flowpb.Flow
		for _, e := range eventsOf(requests(0, 10)...) {
			all = append(all, e.Flow())
		}
		if want := urlsOf(all[18-old:]); !slices.Equal(urlsOf(got), want) {
			t.Errorf("last %s: got %v, want %v", number, urlsOf(got), want)
		}
	}
}

func TestSlowClientIsToldOfLossAndDelaysNobody(t *testing.T) {
	store := newStore(128, requests(0, 1)...)
	c := connect(t, store)
	const follow, total = `"follow": true, "number": 2`, 1001
	slow := open(t, c, parse(follow))
	fast := open(t, c, parse(follow))
	must(read(slow, 2))
	must(read(fast, 2))
	for i := 1; i < total; i += 100 {
		store.Add(requests(i, i+100)...)
		must(read(fast, 200))
	}
	var flows, lost uint64
	for flows+2*lost < 2*(total-1) {
		r := must(slow.Recv())
		if event := r.GetLostEvents(); event == nil {
			flows++
		} else {
			lost += event.NumEventsLost
			if event.Source != flowpb.LostEventSource_HUBBLE_RING_BUFFER || r.NodeName != "east/node1" {
				t.Errorf("loss reported as %v", r)
			}
		}
	}
	if lost == 0 || flows+2*lost != 2*(total-1) {
		t.Errorf("%d flows and %d lost records of %d requests", flows, lost, total-1)
	}
}

func TestLossesAreReportedOnceASecond(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var got []uint64
		out := &output{send: func(r *observerpb.GetFlowsResponse) error {
			got = append(got, r.GetLostEvents().NumEventsLost)
			return nil
		}}
		for range 6 { // at 0, 0.3, ... 1.5 s
			must(0, out.notice(flow.Item{Lost: &flow.Lost{Node: "east/node1", Count: 1, Where: flow.InKernel}}))
			time.Sleep(300 * time.Millisecond)
		}
		if err := out.close(); err != nil || !slices.Equal(got, []uint64{1, 3, 2}) {
			t.Errorf("got %v, %v", got, err)
		}
	})
}

func TestStreamsAreLimited(t *testing.T) {
	c := connect(t, newStore(100, traffic()...))
	for range maxStreams {
		must(read(open(t, c, parse(`"follow": true, "number": 1`)), 1))
	}
	if _, err := read(open(t, c, parse(``)), -1); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("one more stream: %v", err)
	}
	must(c.ServerStatus(t.Context(), &observerpb.ServerStatusRequest{}))
}

// withDeadNode adds a node that does not respond.
type withDeadNode struct{ *flow.Store }

func (w withDeadNode) Nodes(context.Context, flow.Scope) ([]flow.NodeState, error) {
	return []flow.NodeState{{Node: "west/node1", Error: "timed out"}, w.State()}, nil
}

func (w withDeadNode) Observe(ctx context.Context, q flow.Query, yield func(flow.Item) error) error {
	if err := yield(flow.Item{Nodes: must(w.Nodes(ctx, q.Scope))}); err != nil {
		return err
	}
	return w.Store.Observe(ctx, q, yield)
}

func TestStatusNamesUnavailableNodes(t *testing.T) {
	records := traffic()
	for _, r := range records {
		r.Time = time.Now()
	}
	conn := dial(t, withDeadNode{newStore(10, records...)})
	health := must(healthpb.NewHealthClient(conn).Check(t.Context(), &healthpb.HealthCheckRequest{Service: "hubble.server.Observer"}))
	if health.Status != healthpb.HealthCheckResponse_SERVING {
		t.Errorf("health: %v", health)
	}
	c := observerpb.NewObserverClient(conn)
	s := must(c.ServerStatus(t.Context(), &observerpb.ServerStatusRequest{}))
	got := fmt.Sprintln(s.NumFlows, s.MaxFlows, s.SeenFlows, s.NumConnectedNodes.Value, s.NumUnavailableNodes.Value, s.UnavailableNodes, s.Version)
	if got != "10 10 15 1 1 [west/node1] causeway 1.2.3\n" || s.UptimeNs == 0 || s.FlowsRate == 0 {
		t.Errorf("status: %v", s)
	}
	got = ""
	for _, n := range must(c.GetNodes(t.Context(), &observerpb.GetNodesRequest{})).Nodes {
		got += fmt.Sprintln(n.Name, n.State, n.SeenFlows)
	}
	for _, n := range must(c.GetNamespaces(t.Context(), &observerpb.GetNamespacesRequest{})).Namespaces {
		got += fmt.Sprintln(n.Cluster, n.Namespace)
	}
	if want := "east/node1 NODE_CONNECTED 15\nwest/node1 NODE_UNAVAILABLE 0\neast web\nwest store\n"; got != want {
		t.Errorf("got:\n%swant:\n%s", got, want)
	}
	for _, request := range []string{``, `"number": 1`, `"number": 1, "follow": true`} {
		stream := open(t, c, parse(request))
		up := must(stream.Recv()).GetNodeStatus()
		down := must(stream.Recv()).GetNodeStatus()
		next := must(stream.Recv())
		if up.GetStateChange() != relaypb.NodeState_NODE_CONNECTED || down.GetStateChange() != relaypb.NodeState_NODE_UNAVAILABLE ||
			!slices.Equal(down.NodeNames, []string{"west/node1"}) || down.Message != "timed out" || next.GetFlow() == nil {
			t.Errorf("%s: the stream starts with %v, %v, %v", request, up, down, next)
		}
	}
}

func TestFlowsOff(t *testing.T) {
	_, err := read(open(t, connect(t, flow.Off("east/node1")), parse(`"number": 20`)), -1)
	if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "flows.enabled") {
		t.Errorf("got %v", err)
	}
}

// exposed is a loopback listener that claims to be on all interfaces.
type exposed struct{ net.Listener }

func (exposed) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4zero, Port: 4245} }

func TestPlaintextIsOnlyForLoopback(t *testing.T) {
	for address, ok := range map[string]bool{
		"127.0.0.1:4245": true, "[::1]:0": true, ":4245": false, "[::]:4245": false, "192.0.2.1:4245": false, "localhost:4245": false, "127.0.0.1": false,
	} {
		if err := CheckLoopback(address); (err == nil) != ok {
			t.Errorf("%s: %v", address, err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := (Server{}).Serve(ctx, exposed{must(net.Listen("tcp", "127.0.0.1:0"))}); err == nil {
		t.Error("served plaintext on all interfaces")
	}
}

func TestMTLSNeedsAHubbleCertificate(t *testing.T) {
	now := time.Now()
	east := must(pki.NewAuthority("east", now.Add(-100*24*time.Hour)))
	west := must(pki.NewAuthority("west", now))
	mtls := &pki.ServerTLS{
		Authority: func(context.Context) (*pki.Authority, error) { return east, nil },
		User:      "hubble", Hosts: []string{"127.0.0.1"}, Clients: []string{pki.UserHubble}, Now: time.Now,
	}
	address := start(t, func(ctx context.Context, l net.Listener) error {
		return Server{Flows: newStore(100, traffic()...)}.ServeTLS(ctx, l, mtls.Config)
	})
	roots := x509.NewCertPool()
	roots.AddCert(east.Cert)
	as := func(ca *pki.Authority, user string, issued time.Time) credentials.TransportCredentials {
		cert := must(must(ca.Issue(pki.Request{User: user}, issued)).TLS())
		return credentials.NewTLS(&tls.Config{RootCAs: roots, GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil }})
	}
	for name, creds := range map[string]credentials.TransportCredentials{
		"valid":      as(east, pki.UserHubble, now),
		"expired":    as(east, pki.UserHubble, now.Add(-pki.LeafValidity-time.Hour)),
		"another CA": as(west, pki.UserHubble, now),
		"peer":       as(east, pki.PeerUser("west"), now),
		"xDS":        as(east, pki.UserXDS, now),
		"agent":      as(east, pki.UserAgent, now),
		"none":       credentials.NewTLS(&tls.Config{RootCAs: roots}),
		"plaintext":  insecure.NewCredentials(),
	} {
		conn := must(grpc.NewClient(address, grpc.WithTransportCredentials(creds)))
		_, err := observerpb.NewObserverClient(conn).GetNodes(t.Context(), &observerpb.GetNodesRequest{})
		conn.Close()
		if (err == nil) != (name == "valid") {
			t.Errorf("%s: %v", name, err)
		}
	}
}
