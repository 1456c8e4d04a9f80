package clustersetdns

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
)

type importMap map[string]Service

func (m importMap) Service(namespace, name string) (Service, bool) {
	s, ok := m[namespace+"/"+name]
	return s, ok
}

func (m importMap) HasNamespace(namespace string) bool { return namespace == "shop" }

func examples() importMap {
	ip := netip.MustParseAddr
	sql := []Port{{"sql", "TCP", 5432}}
	var many Service
	for i := range 5000 {
		many.Endpoints = append(many.Endpoints, Endpoint{Cluster: "west", IP: netip.AddrFrom4([4]byte{10, 2, byte(i >> 8), byte(i)})})
	}
	return importMap{
		"shop/cart": {IPs: []netip.Addr{ip("10.96.0.7"), ip("fd00::7")}, Ports: []Port{{"http", "TCP", 80}, {"quic", "UDP", 443}}},
		"shop/bare": {IPs: []netip.Addr{ip("10.96.0.8")}, Ports: []Port{{"", "TCP", 80}}},
		"shop/db": {Endpoints: []Endpoint{
			{"db-0", "east", ip("10.1.0.1"), sql}, {"db-0", "east", ip("fd00:1::1"), sql},
			{"db-0", "west", ip("100.104.0.1"), sql}, {"", "west", ip("10.2.0.2"), sql},
		}},
		"shop/unready": {},
		"shop/some":    {Endpoints: many.Endpoints[:200]},
		"shop/many":    many,
	}
}

func TestRecords(t *testing.T) {
	imports := examples()
	for _, tt := range []struct{ question, want string }{
		{"TXT dns-version", `"1.0.0"`},
		{"A cart.shop.svc", "10.96.0.7"},
		{"A CaRt.SHOP.svc", "10.96.0.7"},
		{"AAAA cart.shop.svc", "fd00::7"},
		{"AAAA bare.shop.svc", "NOERROR"},
		{"SRV _http._tcp.cart.shop.svc", "0 1 80 cart.shop.svc.clusterset.local."},
		{"SRV _quic._udp.cart.shop.svc", "0 1 443 cart.shop.svc.clusterset.local."},
		{"SRV bare.shop.svc", "0 1 80 bare.shop.svc.clusterset.local."},
		{"SRV _http._udp.cart.shop.svc", "NXDOMAIN"},
		{"SRV _._tcp.bare.shop.svc", "NXDOMAIN"},
		{"A _http._tcp.cart.shop.svc", "NOERROR"},
		{"SRV _tcp.cart.shop.svc", "NOERROR"},
		{"A east.cart.shop.svc", "NXDOMAIN"},
		{"A db.shop.svc", "10.1.0.1, 10.2.0.2, 100.104.0.1"},
		{"AAAA db.shop.svc", "fd00:1::1"},
		{"A db-0.east.db.shop.svc", "10.1.0.1"},
		{"AAAA db-0.east.db.shop.svc", "fd00:1::1"},
		{"A db-0.west.db.shop.svc", "100.104.0.1"},
		{"AAAA db-0.west.db.shop.svc", "NOERROR"},
		{"A 10-2-0-2.west.db.shop.svc", "10.2.0.2"},
		{"SRV _sql._tcp.db.shop.svc", "0 1 5432 10-2-0-2.west.db.shop.svc.clusterset.local., " +
			"0 1 5432 db-0.east.db.shop.svc.clusterset.local., 0 1 5432 db-0.west.db.shop.svc.clusterset.local."},
		{"A west.db.shop.svc", "NOERROR"},
		{"A db-0.db.shop.svc", "NXDOMAIN"},
		{"A db-1.west.db.shop.svc", "NXDOMAIN"},
		{"A x.db-0.west.db.shop.svc", "NXDOMAIN"},
		{"A unready.shop.svc", "NXDOMAIN"},
		{"A local.shop.svc", "NXDOMAIN"},
		{"A *.shop.svc", "NXDOMAIN"},
		{"A cart.shop.pod", "NXDOMAIN"},
		{"A shop.svc", "NOERROR"},
		{"A other.svc", "NXDOMAIN"},
		{"A svc", "NOERROR"},
		{"AXFR svc", "REFUSED"},
		{"A cart.shop.svc.cluster.local.", "REFUSED"},
		{"A .", "REFUSED"},
		{"A clusterset.local.", "NOERROR"},
	} {
		rrtype, name, _ := strings.Cut(tt.question, " ")
		if !dns.IsFqdn(name) {
			name += "." + Zone
		}
		m := Respond(imports, new(dns.Msg).SetQuestion(name, dns.StringToType[rrtype]))
		var values []string
		for _, rr := range m.Answer {
			values = append(values, strings.TrimPrefix(rr.String(), rr.Header().String()))
			if rr.Header().Name != name {
				t.Errorf("%s: record for %s", tt.question, rr.Header().Name)
			}
		}
		slices.Sort(values)
		got := strings.Join(values, ", ")
		if got == "" {
			got = dns.RcodeToString[m.Rcode]
			// Without an SOA, resolvers pick their own negative TTL.
			if m.Rcode != dns.RcodeRefused && (len(m.Ns) != 1 || !m.Authoritative) {
				t.Errorf("%s: a negative response without authority", tt.question)
			}
		}
		if got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.question, got, tt.want)
		}
	}
}

func TestLargeResponses(t *testing.T) {
	udp, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- Serve(ctx, examples(), udp, tcp) }()
	for _, tt := range []struct {
		server  net.Addr
		service string
		edns    uint16
		want    string
	}{
		{udp.LocalAddr(), "some", 0, "29 true"},
		{udp.LocalAddr(), "some", 4096, "73 true"},
		{tcp.Addr(), "some", 0, "200 false"},
		{tcp.Addr(), "many", 0, "4092 false"},
	} {
		query := new(dns.Msg).SetQuestion(tt.service+".shop.svc."+Zone, dns.TypeA)
		if tt.edns > 0 {
			query.SetEdns0(tt.edns, false)
		}
		m, _, err := (&dns.Client{Net: tt.server.Network(), Timeout: time.Minute}).Exchange(query, tt.server.String())
		if err != nil {
			t.Errorf("%+v: %v", tt, err)
		} else if got := fmt.Sprint(len(m.Answer), m.Truncated); got != tt.want {
			t.Errorf("%+v: records and truncation are %s", tt, got)
		}
	}
	stop()
	if err := <-done; err != nil {
		t.Error(err)
	}
}
