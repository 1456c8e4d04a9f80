package install

import (
	"strings"
	"testing"
)

func fullGlobalDNS() GlobalDNS {
	return GlobalDNS{
		Zones: []string{"g.example.com", "g.example.org"}, Mode: GlobalDNSLoadBalancer, Port: 5353,
		Annotations: map[string]string{awsScheme: "internet-facing"},
		Addresses:   []string{"192.0.2.53", "2001:db8::53"}, NameServerPeers: []string{"west"}, TTL: "30s", Probe: true,
		ACMEDomain: "acme.example.com", RateLimit: 1_000_000, Resolvers: []string{"192.0.2.1", "[2001:db8::1]:5353"},
		SkipDelegationCheck: true,
	}
}

func TestBadGlobalDNSOptionsNameTheirFlag(t *testing.T) {
	if err := fullGlobalDNS().check(); err != nil {
		t.Fatal(err)
	}
	for want, change := range map[string]func(*GlobalDNS){
		"require --global-dns-zone":  func(g *GlobalDNS) { g.Zones = nil },
		"--global-dns-zone: ":        func(g *GlobalDNS) { g.Zones[0] = "*.example.com" },
		"different zones":            func(g *GlobalDNS) { g.Zones[1] = g.Zones[0] },
		`--global-dns-mode "node"`:   func(g *GlobalDNS) { g.Mode = "node" },
		"have no effect":             func(g *GlobalDNS) { g.Mode = GlobalDNSNodes },
		"--global-dns-ttl":           func(g *GlobalDNS) { g.TTL = "10" },
		"--global-dns-rate-limit":    func(g *GlobalDNS) { g.RateLimit = -2 },
		"--global-dns-address":       func(g *GlobalDNS) { g.Addresses[0] = "127.0.0.1" },
		"--global-dns-resolver":      func(g *GlobalDNS) { g.Resolvers[0] = "dns.example.com" },
		"--global-dns-peers":         func(g *GlobalDNS) { g.NameServerPeers[0] = "West" },
		"is in the zone g.example.c": func(g *GlobalDNS) { g.ACMEDomain = "acme.g.example.com" },
	} {
		g := fullGlobalDNS()
		change(&g)
		if err := g.check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
