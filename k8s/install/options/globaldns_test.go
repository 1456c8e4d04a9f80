package options_test

import (
	"strings"
	"testing"

	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
)

func TestBadGlobalDNSOptionsNameTheirFlag(t *testing.T) {
	o := sample.Minimal()
	o.GlobalDNS = sample.GlobalDNS()
	if err := o.Check(); err != nil {
		t.Fatal(err)
	}

	for want, change := range map[string]func(*options.GlobalDNS){
		"require --global-dns-zone":  func(g *options.GlobalDNS) { g.Zones = nil },
		"--global-dns-zone: ":        func(g *options.GlobalDNS) { g.Zones[0] = "*.example.com" },
		"different zones":            func(g *options.GlobalDNS) { g.Zones[1] = g.Zones[0] },
		`--global-dns-mode "node"`:   func(g *options.GlobalDNS) { g.Mode = "node" },
		"have no effect":             func(g *options.GlobalDNS) { g.Mode = options.GlobalDNSNodes },
		"--global-dns-ttl":           func(g *options.GlobalDNS) { g.TTL = "10" },
		"--global-dns-rate-limit":    func(g *options.GlobalDNS) { g.RateLimit = -2 },
		"--global-dns-address":       func(g *options.GlobalDNS) { g.Addresses[0] = "127.0.0.1" },
		"--global-dns-resolver":      func(g *options.GlobalDNS) { g.Resolvers[0] = "dns.example.com" },
		"--global-dns-peers":         func(g *options.GlobalDNS) { g.NameServerPeers[0] = "West" },
		"is in the zone g.example.c": func(g *options.GlobalDNS) { g.ACMEDomain = "acme.g.example.com" },
	} {
		o.GlobalDNS = sample.GlobalDNS()
		change(&o.GlobalDNS)
		if err := o.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
