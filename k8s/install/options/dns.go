package options

import (
	"fmt"
	"net/netip"
	"slices"

	"causeway/internal/helmvalues"
)

// ClustersetDNS configures a DNS server for clusterset.local, to which cluster DNS forwards the
// zone.
type ClustersetDNS struct {
	// --clusterset-dns: run a DNS server for clusterset.local, to which cluster DNS can forward the zone
	// +default: false
	// +resets: clustersetDNS
	Enabled bool `json:"enabled,omitempty"`

	// --clusterset-dns-ip: cluster `IP` of that server (default: Kubernetes picks one)
	ClusterIP string `json:"clusterIP,omitempty"`
}

func (o *Options) checkDNS() error {
	text := o.ClustersetDNS.ClusterIP
	if text == "" {
		return nil
	}
	if !o.ClustersetDNS.Enabled {
		return fmt.Errorf("%s requires %s",
			helmvalues.Name("clusterset-dns-ip"), helmvalues.Setting("clusterset-dns", true))
	}
	ip, err := netip.ParseAddr(text)
	if err != nil || !slices.ContainsFunc(o.ServiceCIDRs, func(p netip.Prefix) bool { return p.Contains(ip) }) {
		return fmt.Errorf("%s %q: must be an address in the Service CIDRs %v",
			helmvalues.Name("clusterset-dns-ip"), text, o.ServiceCIDRs)
	}
	return nil
}
