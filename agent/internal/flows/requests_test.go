package flows

import (
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/lb/routing/proxyrecord"
	"causeway/observe/flow"
)

func get200() proxyrecord.Record {
	return proxyrecord.Record{
		Protocol: proxyrecord.HTTP1, End: time.Now(), Client: address(clientAt), Backend: address(shopAt),
		Frontend: address(serviceAt),
		Service:  lb.Name{Namespace: "default", Name: "shop"}, Method: []byte("GET"), Host: []byte("shop"),
		Path: []byte("/"), Status: 200, GRPC: -1,
	}
}

// fromProxy returns the record of get200 after a change, or nil.
func (n *node) fromProxy(gateway bool, change func(*proxyrecord.Record)) *flow.Record {
	in := get200()
	sink := n.ProxySink(gateway)
	change(&in)
	n.forget()
	sink.Record(&in)
	sink.Flush(0)
	return n.first()
}

func TestGatewayIsNotTrusted(t *testing.T) {
	n := newNode(t)
	r := n.fromProxy(true, func(in *proxyrecord.Record) {
		in.Client, in.ClientIdentity, in.End = address("192.0.2.1:1"), uint32(clientID), time.Now().Add(time.Hour)
		in.Method, in.Host, in.Path = []byte("G\x1b[2J"), []byte("user:pw@shop"), []byte("/\xff\u202e?pw")
		in.Status, in.Took, in.In, in.TraceID = 70000, -1, -1, []byte("<script>")
		in.Route = routing.ID{Kind: "HTTPRoute", Namespace: "web", Name: "a\n"}
	})
	n.expect(fmt.Sprintf("%+v", *r.Request), fmt.Sprintf("%+v", flow.Request{
		Protocol: "http/1.1", Method: "G%1B[2J", Host: "shop", Path: "/%FF%E2%80%AE", Route: "HTTPRoute/web/a%0A",
	}))
	n.expect(fmt.Sprint(r.Source.Workload, " ", r.Direction, " ", r.Total.Bytes, r.Time.After(time.Now())),
		"world ingress 0 false")
	if r := n.fromProxy(true, func(in *proxyrecord.Record) { in.Protocol = proxyrecord.DNSOverUDP }); r != nil ||
		n.cfg.Store.Losses(flow.InProxy) != 1 {
		t.Errorf("the gateway has reported a DNS query: %+v", r)
	}

	// A request whose client is denied has no backend.
	for _, backend := range []netip.AddrPort{address(shopAt), {}} {
		denied := n.fromProxy(true, func(in *proxyrecord.Record) {
			in.Denied = true
			in.Status = 403
			in.Backend = backend
		})
		if denied == nil || denied.Verdict != flow.Dropped || denied.Reason != datapath.DropPolicy {
			t.Errorf("a request that the gateway's policies deny is recorded as %+v", denied)
		}
	}

	rejected := n.fromProxy(true, func(in *proxyrecord.Record) {
		*in = proxyrecord.Record{End: in.End, Client: in.Client, Frontend: in.Frontend, Local: "source not allowed"}
	})
	n.expect(fmt.Sprint(rejected.Kind, " ", rejected.Reason, " ", describe(rejected.Destination)),
		"drop source not allowed east/n1 / /ingress ingress")
}

func TestDeniedRequestNamesTheServiceAndTheBackendsPolicy(t *testing.T) {
	n := newNode(t)
	r := n.fromProxy(false, func(in *proxyrecord.Record) { in.Denied = true })
	n.expect(fmt.Sprint(r.Verdict, " ", r.Destination.WorkloadKind, " ", r.Policies[0].Name),
		"dropped Service egress-65800-131400-8080-3")
}

func TestClosedPortBehindAPolicyIsNoMissingBackend(t *testing.T) {
	n := newNode(t)
	refused := func(in *proxyrecord.Record) {
		in.Protocol = proxyrecord.TCP
		in.Local = "no backend"
	}
	n.expect(n.fromProxy(false, refused).Reason, datapath.DropNoBackend)
	r := n.fromProxy(false, func(in *proxyrecord.Record) {
		refused(in)
		in.Redirected = true
		in.Ingress = true
		in.Service = lb.Name{}
	})
	n.expect(r.Reason, "connect failed")
}

func TestRedirectedRequestWaitsForItsService(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.run()
		redirected := func(in *proxyrecord.Record) {
			in.Redirected = true
			in.Service = lb.Name{}
		}
		if r := n.fromProxy(false, redirected); r != nil {
			t.Fatalf("recorded before its connection: %+v", r)
		}
		n.record(func(e *datapath.FlowEvent) { e.Redirected = true })
		n.expect(fmt.Sprint(n.recorded()[1].Kind, " ", n.recorded()[1].Service.Name), "request default/shop")
		n.expect(n.fromProxy(false, redirected).Service.Name, "default/shop")

		// The client then dials the backend itself, and the proxy reports it first.
		viaService := time.Now()
		time.Sleep(time.Millisecond)
		if r := n.fromProxy(false, redirected); r != nil {
			t.Fatalf("recorded with the Service of an earlier connection: %+v", r)
		}
		n.record(func(e *datapath.FlowEvent) {
			e.Redirected = true
			e.Service = netip.AddrPort{}
		})
		n.expect(fmt.Sprint(n.recorded()[1].Kind, " ", n.recorded()[1].Service), "request <nil>")
		late := n.fromProxy(false, func(in *proxyrecord.Record) { redirected(in); in.End = viaService })
		n.expect(late.Service.Name, "default/shop")

		// The datapath's event is lost.
		n.fromProxy(false, func(in *proxyrecord.Record) { redirected(in); in.Backend = address("240.2.1.9:81") })
		time.Sleep(2 * redirectWait)
		synctest.Wait()
		n.expect(len(n.recorded()), "1")
	})
}

func TestCopiedDNSMessagesArePaired(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.run()
		see := func(id uint16, name, answer string) *flow.Record {
			m := new(dns.Msg).SetQuestion(name, dns.TypeA)
			m.Id = id
			m.Response = answer != ""
			if m.Response {
				m.Answer = []dns.RR{&dns.A{
					Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeA}, A: netip.MustParseAddr(answer).AsSlice(),
				}}
			}
			packed, _ := m.Pack()
			return n.record(func(e *datapath.FlowEvent) {
				e.Kind = datapath.FlowDNS
				e.Protocol = 17
				e.DNS = packed
				e.Response = m.Response
			})
		}
		names := func(from, to string) []string {
			return n.record(func(e *datapath.FlowEvent) {
				e.Source, e.Destination, e.DestinationIdentity = address(from), address(to), identity.World
			}).Destination.Names
		}
		for _, r := range []*flow.Record{
			see(1, "API.example.", ""), see(2, "lost.example.", ""), see(2, "lost.example.", ""),
			see(3, "unasked.example.", "192.0.2.2"),
		} {
			if r != nil {
				t.Errorf("recorded: %+v", r.DNS)
			}
		}
		n.expect(*see(1, "API.example.", "192.0.2.1").DNS, "{API.example. A NOERROR [192.0.2.1] [] 0 }")
		n.expect([][]string{
			names(clientAt, "192.0.2.1:443"), names("10.1.1.6:1", "192.0.2.1:443"), names(clientAt, "192.0.2.2:443"),
		}, "[[api.example] [] []]")

		n.forget()
		time.Sleep(2 * responseWait)
		synctest.Wait()
		if len(n.recorded()) != 1 {
			t.Fatalf("%d records of the unanswered query", len(n.recorded()))
		}
		n.expect(*n.recorded()[0].DNS, "{lost.example. A  [] [] 0 }")
	})
}

func BenchmarkRequest(b *testing.B) {
	n := newNode(b)
	in := get200()
	n.cfg.Sink = func(*flow.Record) {}
	sink := n.ProxySink(false)
	in.Path = []byte("/cart")
	b.ReportAllocs()
	for i := 1; b.Loop(); i++ {
		sink.Record(&in)
		if i%100 == 0 {
			sink.Flush(0)
		}
	}
}
