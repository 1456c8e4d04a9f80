package clustersetdns

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"
)

func (m importMap) Names(ip netip.Addr) []Name {
	pod := &Endpoint{Hostname: "db-0", Cluster: "east", IP: ip}
	return map[string][]Name{
		"fd00::7": {{"shop", "cart", nil, ""}},
		"10.1.0.1": {
			{"shop", "db", pod, ""}, {"shop", "all", &Endpoint{IP: ip}, "k8s.test"}, {"shop", "db", pod, "k8s.test"},
		},
	}[ip.String()]
}

func TestReverseLookups(t *testing.T) {
	ipv6, _ := dns.ReverseAddr("fd00::7")
	for name, want := range map[string]string{
		strings.ToUpper(ipv6): "NOERROR cart.shop.svc.clusterset.local.",
		"1.0.1.10.in-addr.arpa.": "NOERROR db-0.db.shop.svc.k8s.test. 10-1-0-1.all.shop.svc.k8s.test. " +
			"db-0.east.db.shop.svc.clusterset.local.",
		"2.0.1.10.in-addr.arpa.": "REFUSED",
		"1.10.in-addr.arpa.":     "REFUSED",
		"1.0.1.10.example.com.":  "REFUSED",
	} {
		m := Respond(importMap{}, new(dns.Msg).SetQuestion(name, dns.TypePTR))
		got := dns.RcodeToString[m.Rcode]
		for _, rr := range m.Answer {
			got += " " + rr.(*dns.PTR).Ptr
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}
