package dns

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"causeway/lb/l7/gate"
	"causeway/lb/l7/state"
	"causeway/policy"
)

var podAddress = netip.MustParseAddrPort("10.0.0.1:40000")

// fixture is a proxy in front of a DNS server on loopback. It is its own gate.Kernel.
type fixture struct {
	Proxy
	set                         *policy.Set
	forwarded, admitted, denied atomic.Int32
	dialed                      sync.Map // of net.Conn
}

func (f *fixture) Detour(_ netip.AddrPort, _ netip.Addr, p policy.Protocol) (policy.Flow, error) {
	return policy.Flow{Protocol: p, Port: 53}, nil
}

func (f *fixture) Standing(*policy.Flow) (policy.Standing, error) {
	return policy.Standing{Set: f.set.ID}, nil
}

func (f *fixture) Admit(_, _ netip.Addr, _ []policy.ID, _ time.Duration) error {
	f.admitted.Add(1)
	return nil
}

func (f *fixture) Deny(policy.Flow, policy.Denial) error {
	f.denied.Add(1)
	return nil
}

func (f *fixture) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	f.forwarded.Add(1)
	if query.Question[0].Name == ignoredName {
		return
	}
	response := new(dns.Msg).SetReply(query)
	record, _ := dns.NewRR(query.Question[0].Name + " 30 A 192.0.2.1")
	response.Answer = []dns.RR{record}
	w.WriteMsg(response)
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newFixture(t *testing.T) *fixture {
	p := &policy.Policy{Tier: policy.Network, Specs: []policy.Spec{{
		Isolates: [2]bool{policy.Egress: true}, Rules: []policy.Rule{
			{
				Peers: []policy.Peer{{Any: true}},
				L7:    &policy.L7{DNS: []policy.Pattern{"*.good.example", "cart.shop.svc.cluster.local"}},
			},
			{Peers: []policy.Peer{{Name: "api.good.example"}}},
		}}}}
	f := &fixture{set: policy.Compile([]*policy.Policy{p}, &policy.End{Kind: policy.Pod}, nil)}
	f.Log = slog.New(slog.DiscardHandler)
	f.Gate = gate.New(func(string) (gate.Kernel, error) { return f, nil }, f.Log)
	f.Gate.Apply([]state.Update{{Self: &state.Self{Maps: "maps"}}, {Set: f.set}})
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	udp, err := net.ListenPacket("udp", "127.0.0.1:0")
	check(t, err)
	t.Cleanup(func() { tcp.Close(); udp.Close() })
	go dns.ActivateAndServe(tcp, nil, f)
	go dns.ActivateAndServe(nil, udp, f)
	f.Dial = func(_ context.Context, network string, _ netip.AddrPort) (net.Conn, error) {
		c, err := net.Dial(network, map[string]net.Addr{"tcp": tcp.Addr(), "udp": udp.LocalAddr()}[network].String())
		if err == nil {
			f.dialed.Store(c, nil)
		}
		return c, err
	}
	return f
}

// rcodes: two of these are for the name that toFQDNs allows.
var rcodes = map[string]int{
	"api.good.example.":            dns.RcodeSuccess,
	"API.Good.example.":            dns.RcodeSuccess,
	"www.good.example.":            dns.RcodeSuccess,
	"cart.shop.svc.cluster.local.": dns.RcodeSuccess,

	"good.example.":     dns.RcodeRefused,
	"a.b.good.example.": dns.RcodeRefused,
	"api.bad.example.":  dns.RcodeRefused,
	".":                 dns.RcodeRefused,

	"api.good.example.default.svc.cluster.local.": dns.RcodeNameError,
	"api.good.example.ec2.internal.":              dns.RcodeNameError,
	"cart.shop.default.SVC.other.domain.":         dns.RcodeNameError,
	"db.cluster.local.":                           dns.RcodeNameError,
	"cart.ec2.internal.":                          dns.RcodeNameError,
	"cart.x1.bx.internal.cloudapp.net.":           dns.RcodeNameError,
}

func checkResponse(t *testing.T, m *dns.Msg) {
	t.Helper()
	if want := rcodes[m.Question[0].Name]; m.Rcode != want || len(m.Answer) > 0 != (want == dns.RcodeSuccess) {
		t.Errorf("want %s, got %v", dns.RcodeToString[want], m)
	}
}

func (f *fixture) checkCounts(t *testing.T) {
	t.Helper()
	if got := fmt.Sprint(f.forwarded.Load(), f.admitted.Load(), f.denied.Load()); got != "4 2 10" {
		t.Errorf("forwarded, admitted and denied: %s, want 4 2 10", got)
	}
}

func TestQueriesOverUDP(t *testing.T) {
	f := newFixture(t)
	for name := range rcodes {
		var response []byte
		before := f.admitted.Load()
		f.serve(t.Context(), &request{query: packed(t, []string{name}), from: podAddress}, podAddress.Addr(), func(wire []byte) {
			response = append(response, wire...)
			if strings.EqualFold(name, "api.good.example.") &&
				f.admitted.Load() == before {
				t.Error("the pod gets an address before it may connect to it")
			}
		})
		var m dns.Msg
		check(t, m.Unpack(response))
		checkResponse(t, &m)
	}
	f.checkCounts(t)
}

func TestPipelinedQueriesOverTCP(t *testing.T) {
	f := newFixture(t)
	near, far := net.Pipe()
	near.SetDeadline(time.Now().Add(time.Minute))
	defer f.Close()
	defer near.Close()
	f.tasks.Go(func() {
		f.ServeTCP(t.Context(), far, podAddress, f.Gate.Detour(podAddress, podAddress.Addr(), policy.TCP))
	})
	f.tasks.Go(func() {
		for name := range rcodes {
			(&dns.Conn{Conn: near}).WriteMsg(new(dns.Msg).SetQuestion(name, dns.TypeA))
		}
	})
	for range rcodes {
		m, err := (&dns.Conn{Conn: near}).ReadMsg()
		check(t, err)
		checkResponse(t, m)
	}
	f.checkCounts(t)
}

func TestAddressesExpireAfterTheirTTL(t *testing.T) {
	for ttl, want := range map[string]time.Duration{
		"0": time.Hour, "300": 65 * time.Minute, "4294967295": 169 * time.Hour,
	} {
		var v onlyGood
		new(Proxy).admitResponse(&v, packed(t, []string{"a.good.example."}, "a.good.example. "+ttl+" A 192.0.2.1"))
		if !strings.HasSuffix(v.admitted, " "+want.String()) {
			t.Errorf("TTL %s: admitted %s, want for %s", ttl, v.admitted, want)
		}
	}
}
