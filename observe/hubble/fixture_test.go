package hubble

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	flowpb "github.com/cilium/cilium/api/v1/flow"
	observerpb "github.com/cilium/cilium/api/v1/observer"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protojson"

	"causeway/identity"
	"causeway/lb"
	"causeway/observe/flow"
)

var (
	epoch = time.Date(2026, 1, 2, 3, 4, 0, 0, time.UTC)
	ip    = netip.MustParseAddr

	client = flow.End{IP: ip("10.1.1.5"), Port: 40000, Identity: 65792, Who: &flow.Who{
		Cluster: "east", Namespace: "web", Pod: "client-1", Workload: "client", WorkloadKind: "Deployment", Labels: map[string]string{"app": "client"},
	}}
	// shop has an alias IP.
	shop = flow.End{IP: ip("198.18.0.7"), Port: 8080, Identity: 131328, Who: &flow.Who{
		Cluster: "west", Namespace: "store", Pod: "shop-0", Workload: "shop", WorkloadKind: "StatefulSet",
		Labels: map[string]string{"app": "shop", "tier": "back"}, Real: ip("10.1.1.9"),
	}}
	world   = flow.End{IP: ip("2001:db8::1"), Port: 53, Identity: identity.World, Who: &flow.Who{Workload: "world", Names: []string{"ns.example.com"}}}
	service = &flow.Service{Name: lb.Name{Namespace: "store", Name: "shop"}}
)

const traceID = "4bf92f3577b34da6a3ce929d0e0e4736"

// names are those of the flows of traffic, in order.
const names = "syn synack fin rst allow deny drop audit get 200 put 403 hang query answer ttl ping pong proxy"

// traffic returns one record of each sort, a second apart.
func traffic() []*flow.Record {
	client6 := client
	pinger := client
	pinged := shop
	client6.IP = ip("fd00::5")
	pinger.Port = 0
	pinged.Port = 0
	policies := []flow.Policy{{Cluster: "west", Kind: "NetworkPolicy", Namespace: "store", Name: "guard"}}
	all := []*flow.Record{
		{Kind: flow.KindConnection, Event: flow.Opened, Flags: SYN, Service: service, Encrypted: true},
		{Kind: flow.KindConnection, Event: flow.Established, Flags: SYN, ReplyFlags: SYN | ACK, Service: service, Encrypted: true},
		{Kind: flow.KindConnection, Event: flow.Closed, Flags: SYN | ACK | PSH | FIN, ReplyFlags: SYN | ACK | FIN, Total: flow.Counts{Bytes: 70, ReplyBytes: 900}},
		{Kind: flow.KindConnection, Event: flow.Reset, Direction: flow.Ingress, Flags: SYN, ReplyFlags: RST | ACK},
		{Kind: flow.KindPolicy, Policies: policies, Flags: SYN},
		{Kind: flow.KindPolicy, Verdict: flow.Dropped, Direction: flow.Ingress, Policies: policies, Flags: SYN},
		{Kind: flow.KindPolicy, Verdict: flow.Audited, Direction: flow.Ingress, Policies: policies, Flags: SYN},
		{Kind: flow.KindRequest, Service: service, Request: &flow.Request{Protocol: "http/1.1", Method: "GET", Host: "shop", Path: "/a%20b", Status: 200, Latency: 3 * time.Millisecond, TraceID: traceID}},
		{Kind: flow.KindRequest, Verdict: flow.Dropped, Policies: policies, Request: &flow.Request{Protocol: "http/2", TLS: true, Method: "PUT", Host: "shop", Path: "/admin", Status: 403}},
		{Kind: flow.KindRequest, Request: &flow.Request{Protocol: "http/1.1", Method: "GET", Host: "other", Path: "/slow"}},
		{Kind: flow.KindDNS, Protocol: "UDP", Source: client6, Destination: world, DNS: &flow.DNS{Query: "example.com", Type: "A", RCode: "NOERROR", IPs: []netip.Addr{ip("192.0.2.1")}, TTL: 30}},
		{Kind: flow.KindDrop, Verdict: flow.Dropped, Protocol: "UDP", Reason: "TTL expired", Source: client6, Destination: world},
		{Kind: flow.KindConnection, Event: flow.Opened, Protocol: "ICMPv4", Source: pinger, Destination: pinged, ICMP: &flow.ICMP{Type: 8}},
		{Kind: flow.KindConnection, Event: flow.Established, Protocol: "ICMPv4", Source: pinger, Destination: pinged, ICMP: &flow.ICMP{Type: 8}},
		{Kind: flow.KindConnection, Event: flow.Opened, Verdict: flow.Redirected, Flags: SYN},
	}
	for i, r := range all {
		complete(r).Time = epoch.Add(time.Duration(i) * time.Second)
	}
	return all
}

// complete makes a record forwarded TCP from client to shop, unless it differs.
func complete(r *flow.Record) *flow.Record {
	if r.Source.Who == nil {
		r.Source = client
		r.Destination = shop
	}
	if r.Verdict == "" {
		r.Verdict = flow.Forwarded
	}
	if r.Direction == "" {
		r.Direction = flow.Egress
	}
	if r.Protocol == "" {
		r.Protocol = "TCP"
	}
	return r
}

func newStore(capacity int, records ...*flow.Record) *flow.Store {
	s := flow.NewStore(flow.StoreConfig{Node: "east/node1", Version: "1.2.3", Capacity: capacity})
	s.Add(records...)
	return s
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// start runs a server on a loopback port until the test ends.
func start(t *testing.T, serve func(context.Context, net.Listener) error) (address string) {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	done := make(chan error)
	go func() { done <- serve(t.Context(), l) }()
	t.Cleanup(func() {
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return l.Addr().String()
}

func dial(t *testing.T, o flow.Observer) *grpc.ClientConn {
	address := start(t, Server{Flows: o, Name: "east/node1", Version: "1.2.3"}.Serve)
	// A fixed window keeps a client that does not read from buffering megabytes.
	conn := must(grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStaticStreamWindowSize(64<<10)))
	t.Cleanup(func() { conn.Close() })
	return conn
}

func connect(t *testing.T, o flow.Observer) observerpb.ObserverClient {
	return observerpb.NewObserverClient(dial(t, o))
}

// parse decodes the fields of a request in JSON.
func parse(fields string) *observerpb.GetFlowsRequest {
	m := &observerpb.GetFlowsRequest{}
	return must(m, protojson.Unmarshal([]byte("{"+fields+"}"), m))
}

// open starts a stream that fails if it is still open after a minute.
func open(t *testing.T, c observerpb.ObserverClient, m *observerpb.GetFlowsRequest) observerpb.Observer_GetFlowsClient {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return must(c.GetFlows(ctx, m))
}

// read returns the next n flows of a stream, or all if n is negative.
func read(stream observerpb.Observer_GetFlowsClient, n int) (flows []*flowpb.Flow, err error) {
	for len(flows) != n {
		r, err := stream.Recv()
		if errors.Is(err, io.EOF) && n < 0 {
			break
		} else if err != nil {
			return flows, err
		}
		if f := r.GetFlow(); f != nil {
			flows = append(flows, f)
		}
	}
	return flows, nil
}
