package agent

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"causeway/internal/validate"
	"causeway/lb/globaldns"
)

// GlobalDNSConfig configures the authoritative DNS server for host names that
// several clusters serve. Use the same settings on all nodes, except for listen.
type GlobalDNSConfig struct {
	// Zones that are delegated to the clusters, such as [global.example.com].
	// Default: none, which disables global DNS.
	Zones []string `json:"zones,omitempty"`
	// IP:PORT or :PORT on which this node serves DNS over UDP and TCP, or none.
	// Default: port 53 of node.address.
	Listen string `json:"listen,omitempty"`
	// IPs at which resolvers reach this cluster's servers on port 53. Default:
	// those of the Service causeway-global-dns, or else of the first three nodes.
	Addresses []netip.Addr `json:"addresses,omitempty"`
	// Peers that the zones' NS records may name. Such a peer can answer for every
	// name. Default: each peer that serves the zone and has no import scope.
	NameServerPeers []string `json:"nameServerPeers,omitempty"`
	// TTL of responses, in whole seconds from 0s to 1h. Clients fail over up to
	// this much later, and a shorter one causes more queries. Default 10s.
	TTL string `json:"ttl,omitempty"`
	// Connect to each cluster's public address once a second, and avoid those that
	// do not respond. Nodes must be able to reach all of them. Default false.
	Probe bool `json:"probe,omitempty"`
	// Domain for ACME DNS-01 challenges: _acme-challenge.NAME is then a CNAME for
	// NAME.DOMAIN. It must be outside the zones. Default: no such records.
	ACMEDomain string `json:"acmeDomain,omitempty"`
	// UDP responses per second that a node sends to one IPv4 /24 or IPv6 /56, or -1
	// for no limit. Further queries are dropped or told to use TCP. Default 200.
	RateLimit int `json:"rateLimit,omitempty"`
	// Recursive resolvers that find the parent zone's servers for the delegation
	// check, each IP or IP:PORT. Default: those in /etc/resolv.conf.
	Resolvers []string `json:"resolvers,omitempty"`
	// Omit the periodic delegation check, for zones that resolvers forward to the
	// clusters, or nodes that cannot reach the parent's servers. Default false.
	SkipDelegationCheck bool `json:"skipDelegationCheck,omitempty"`
	// The cgroup v2 directory for the server process. Default: "dns" next to
	// encryption.cgroup if that is set, otherwise the agent's cgroup.
	Cgroup string `json:"cgroup,omitempty"`
}

const (
	// maxDNSZones limits globalDNS.zones.
	maxDNSZones = 16
	// maxDNSZoneLength leaves room for globaldns.ServerName with any cluster name.
	maxDNSZoneLength = 180
	// noDNSListener is the value of globalDNS.listen for a node without a server.
	noDNSListener = "none"
)

func (c *Config) setGlobalDNSDefaults() {
	g := &c.GlobalDNS
	if len(g.Zones) == 0 {
		return
	}
	setDefault(&g.TTL, "10s")
	setDefault(&g.RateLimit, 200)
	if c.Encryption.Cgroup != "" {
		setDefault(&g.Cgroup, filepath.Join(filepath.Dir(c.Encryption.Cgroup), "dns"))
	}
}

// dnsListen returns the server's listen address, or "" if this node has none.
func (c *Config) dnsListen() string {
	switch g := c.GlobalDNS; {
	case len(g.Zones) == 0 || g.Listen == noDNSListener:
		return ""
	case g.Listen == "":
		return netip.AddrPortFrom(c.Node.Address, 53).String()
	default:
		return g.Listen
	}
}

// Check validates the settings. Empty ones stand for their defaults.
func (g GlobalDNSConfig) Check() error {
	if err := g.checkZones(); err != nil {
		return err
	}
	if g.Listen != "" && g.Listen != noDNSListener {
		at, err := netip.ParseAddrPort(g.Listen)
		port := uint64(at.Port())
		if text, all := strings.CutPrefix(g.Listen, ":"); all {
			port, err = strconv.ParseUint(text, 10, 16)
		}
		if err != nil || port == 0 {
			return fmt.Errorf("globalDNS.listen %q: want IP:PORT, :PORT or %s", g.Listen, noDNSListener)
		}
	}
	if len(g.Addresses) > globaldns.MaxAddresses {
		return fmt.Errorf("globalDNS.addresses has %d IPs; want at most %d", len(g.Addresses), globaldns.MaxAddresses)
	}
	for _, a := range g.Addresses {
		if err := validate.Address(a); err != nil {
			return fmt.Errorf("globalDNS.addresses: %w", err)
		}
	}
	for _, peer := range g.NameServerPeers {
		if err := validate.Name("globalDNS.nameServerPeers: cluster", peer); err != nil {
			return err
		}
	}
	if _, err := globaldns.ParseResolvers(g.Resolvers); err != nil {
		return fmt.Errorf("globalDNS.resolvers: %w", err)
	}
	if g.TTL != "" {
		if d, err := time.ParseDuration(g.TTL); err != nil || d < 0 || d > time.Hour || d%time.Second != 0 {
			return fmt.Errorf("globalDNS.ttl %q: want whole seconds from 0s to 1h", g.TTL)
		}
	}
	if g.RateLimit < -1 || g.RateLimit > 1_000_000 {
		return fmt.Errorf("globalDNS.rateLimit %d: want 1 to 1000000 responses per second, or -1 for no limit",
			g.RateLimit)
	}
	return nil
}

func (g GlobalDNSConfig) checkZones() error {
	if len(g.Zones) > maxDNSZones {
		return fmt.Errorf("globalDNS.zones has %d zones; want at most %d", len(g.Zones), maxDNSZones)
	}
	for i, zone := range g.Zones {
		if err := globaldns.CheckDomain(zone); err != nil {
			return fmt.Errorf("globalDNS.zones: %w", err)
		}
		if len(zone) > maxDNSZoneLength {
			return fmt.Errorf("globalDNS.zones: %s has more than %d characters", zone, maxDNSZoneLength)
		}
		if slices.Contains(g.Zones[:i], zone) {
			return fmt.Errorf("globalDNS.zones: %s is listed twice", zone)
		}
	}
	if g.ACMEDomain == "" {
		return nil
	}
	if err := globaldns.CheckDomain(g.ACMEDomain); err != nil {
		return fmt.Errorf("globalDNS.acmeDomain: %w", err)
	}
	if zone, ok := globaldns.ZoneOf(g.ACMEDomain, g.Zones); ok {
		return fmt.Errorf("globalDNS.acmeDomain %s is in the zone %s, which cannot hold TXT records; "+
			"want a domain at your DNS provider", g.ACMEDomain, zone)
	}
	return nil
}
