package options

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"causeway/internal/helmvalues"
	"causeway/internal/installopt"
	"causeway/internal/ports"
	"causeway/internal/validate"
	"causeway/k8s/install/internal/jsontree"
	"causeway/lb/globaldns"
)

// GlobalDNS configures the authoritative DNS servers. Zones enables them.
type GlobalDNS struct {
	// --global-dns-zone: serve these DNS `ZONES`, such as global.example.com; empty disables global DNS
	// +agent: globalDNS.zones
	// +resets: globalDNS
	// +schema: dnsZones
	Zones []string `json:"zones,omitempty"`

	// --global-dns-mode: how resolvers reach the DNS servers, as `MODE` loadbalancer or nodes
	// +default: "loadbalancer"
	// +schema: OneOf("", "loadbalancer", "nodes")
	Mode string `json:"mode,omitempty"`

	// --global-dns-port: the nodes' `PORT` behind the DNS load balancer (default ${ports.GlobalDNS})
	Port uint16 `json:"port,omitempty"`

	// --global-dns-annotation: annotation of the DNS Service, as `KEY=VALUE` (repeatable)
	// +repeatable
	Annotations map[string]string `json:"annotations,omitempty"`

	// --global-dns-address: `IPS` for this cluster's NS record (default: the load balancer's, or three nodes')
	// +agent: globalDNS.addresses
	Addresses []string `json:"addresses,omitempty"`

	// --global-dns-peers: `PEERS` that the NS records may name (default: those without an import scope)
	// +agent: globalDNS.nameServerPeers
	// +schema: ArrayOf(Matching(LabelPattern))
	NameServerPeers []string `json:"nameServerPeers,omitempty"`

	// --global-dns-ttl: TTL of DNS responses, a `DURATION` from 0s to 1h (default 10s)
	// +agent: globalDNS.ttl
	// +schema: Matching(`([0-9]+[hms])*`)
	TTL string `json:"ttl,omitempty"`

	// --global-dns-probe: avoid clusters whose public address does not accept connections
	// +default: false
	// +agent: globalDNS.probe
	Probe bool `json:"probe,omitempty"`

	// --global-dns-acme-domain: make _acme-challenge.NAME a CNAME for NAME in this `DOMAIN`
	// +agent: globalDNS.acmeDomain
	// +schema: optional(domainPattern)
	ACMEDomain string `json:"acmeDomain,omitempty"`

	// --global-dns-rate-limit: UDP `RESPONSES` per second and node to one network, or -1 for any (default 200)
	// +agent: globalDNS.rateLimit
	// +schema: between(-1, MaxDNSRate)
	RateLimit int `json:"rateLimit,omitempty"`

	// --global-dns-resolver: resolvers for the delegation check, each `IP[:PORT]` (default: the nodes')
	// +agent: globalDNS.resolvers
	// +schema: ArrayOf(Matching(`[0-9A-Fa-f:.\[\]]+`))
	Resolvers []string `json:"resolvers,omitempty"`

	// --global-dns-skip-check: do not check the zones' delegation
	// +default: false
	// +agent: globalDNS.skipDelegationCheck
	SkipDelegationCheck bool `json:"skipDelegationCheck,omitempty"`
}

// Values of [GlobalDNS.Mode].
const (
	// GlobalDNSLoadBalancer exposes the servers through a LoadBalancer Service.
	GlobalDNSLoadBalancer = "loadbalancer"
	// GlobalDNSNodes serves port 53 of each node's IP.
	GlobalDNSNodes = "nodes"
)

const (
	// These limits are the agent's.
	maxDNSZones, maxDNSZoneLength, maxDNSRate = installopt.MaxDNSZones, 180, installopt.MaxDNSRate
)

// IsZero keeps the disabled feature out of the stored options.
func (g GlobalDNS) IsZero() bool { return len(g.Zones) == 0 }

func (g GlobalDNS) Balanced() bool { return len(g.Zones) > 0 && g.Mode != GlobalDNSNodes }

// port returns the nodes' port, or 0.
func (g GlobalDNS) port() int {
	switch {
	case g.Balanced():
		return int(cmp.Or(g.Port, ports.GlobalDNS))
	case len(g.Zones) > 0:
		return 53
	}
	return 0
}

func (g GlobalDNS) check() error {
	switch ttl, err := time.ParseDuration(cmp.Or(g.TTL, "0s")); {
	case len(g.Zones) == 0 && jsontree.Text(g) != "{}":
		return fmt.Errorf("the other %s require %s",
			helmvalues.Either("--global-dns-* flags", "globalDNS.* values"), helmvalues.Name("global-dns-zone"))
	case !slices.Contains([]string{"", GlobalDNSLoadBalancer, GlobalDNSNodes}, g.Mode):
		return fmt.Errorf("%s %q: want %s or %s",
			helmvalues.Name("global-dns-mode"), g.Mode, GlobalDNSLoadBalancer, GlobalDNSNodes)
	case g.Mode == GlobalDNSNodes && (g.Port != 0 || len(g.Annotations) > 0):
		return fmt.Errorf("%s and %s have no effect with %s",
			helmvalues.Name("global-dns-port"), helmvalues.Name("global-dns-annotation"),
			helmvalues.Setting("global-dns-mode", "nodes"))
	case err != nil || ttl < 0 || ttl > time.Hour || ttl%time.Second != 0:
		return fmt.Errorf("%s %q: want whole seconds from 0s to 1h", helmvalues.Name("global-dns-ttl"), g.TTL)
	case g.RateLimit < -1 || g.RateLimit > maxDNSRate:
		return fmt.Errorf("%s: want 1 to %d, or -1 for no limit",
			helmvalues.Setting("global-dns-rate-limit", g.RateLimit), maxDNSRate)
	}
	path := field.NewPath(helmvalues.Name("global-dns-annotation").String())
	if problems := apivalidation.ValidateAnnotations(g.Annotations, path); len(problems) > 0 {
		return problems[0]
	}
	return cmp.Or(g.checkNames(), g.checkAddresses())
}

func (g GlobalDNS) checkNames() error {
	for i, zone := range g.Zones {
		if err := globaldns.CheckDomain(zone); err != nil {
			return fmt.Errorf("%s: %w", helmvalues.Name("global-dns-zone"), err)
		}
		if i >= maxDNSZones || len(zone) > maxDNSZoneLength || slices.Contains(g.Zones[:i], zone) {
			return fmt.Errorf("%s: want up to %d different zones of up to %d characters",
				helmvalues.Setting("global-dns-zone", zone), maxDNSZones, maxDNSZoneLength)
		}
	}
	for _, peer := range g.NameServerPeers {
		if err := validate.Name(fmt.Sprintf("%s: cluster", helmvalues.Name("global-dns-peers")), peer); err != nil {
			return err
		}
	}
	if g.ACMEDomain == "" {
		return nil
	}
	if zone, inside := globaldns.ZoneOf(g.ACMEDomain, g.Zones); inside {
		return fmt.Errorf("%s is in the zone %s, which cannot hold TXT records: want a domain at your DNS provider",
			helmvalues.Setting("global-dns-acme-domain", g.ACMEDomain), zone)
	}
	if err := globaldns.CheckDomain(g.ACMEDomain); err != nil {
		return fmt.Errorf("%s: %w", helmvalues.Name("global-dns-acme-domain"), err)
	}
	return nil
}

func (g GlobalDNS) checkAddresses() error {
	for i, text := range g.Addresses {
		if a, err := netip.ParseAddr(text); err != nil || validate.Address(a) != nil || i >= globaldns.MaxAddresses {
			return fmt.Errorf("%s %q: want up to %d unicast IPs",
				helmvalues.Name("global-dns-address"), text, globaldns.MaxAddresses)
		}
	}
	if _, err := globaldns.ParseResolvers(g.Resolvers); err != nil {
		return fmt.Errorf("%s: %w", helmvalues.Name("global-dns-resolver"), err)
	}
	return nil
}
