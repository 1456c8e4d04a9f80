package api

import (
	"context"
	"net/netip"
)

// PathGlobalDNS returns a [GlobalDNS].
const PathGlobalDNS = "/v1/global-dns"

// GlobalDNS is what the cluster's DNS servers answer, as this node computes it.
type GlobalDNS struct {
	// Zones is empty if global DNS is disabled.
	Zones []DNSZone `json:"zones"`
	// TTL is in seconds.
	TTL uint32 `json:"ttl"`
	// Listen is the address of this node's server, if it has one.
	Listen string    `json:"listen,omitempty"`
	Names  []DNSName `json:"names"`
	// NameServerPeers is the setting of that name.
	NameServerPeers []string `json:"nameServerPeers,omitempty"`
}

// DNSZone is a zone and the servers that its parent must delegate it to.
type DNSZone struct {
	Name    string      `json:"name"`
	Servers []DNSServer `json:"servers"`
	// Omitted has the peers' servers that this cluster's NS records leave out, because
	// of an import scope or [GlobalDNS.NameServerPeers].
	Omitted []DNSServer `json:"omitted,omitempty"`
}

// DNSServer is a cluster's name server.
type DNSServer struct {
	Cluster string `json:"cluster"`
	// Name is the target of the NS record, without a final dot.
	Name string `json:"name"`
	// Addresses are its glue records. There are none for a load balancer's name.
	Addresses []netip.Addr `json:"addresses,omitempty"`
}

// DNSName is a host name that some cluster declares.
type DNSName struct {
	Name string `json:"name"`
	// Ignored is why the name is not served, if it is not.
	Ignored string `json:"ignored,omitempty"`
	// Split is "east=90,west=10", "east>west", or empty for equal shares.
	Split    string       `json:"split,omitempty"`
	Clusters []DNSCluster `json:"clusters"`
}

// DNSCluster is a cluster that declares a [DNSName].
type DNSCluster struct {
	Cluster string `json:"cluster"`
	// Object declares the name, as KIND NAMESPACE/NAME.
	Object    string       `json:"object"`
	Addresses []netip.Addr `json:"addresses,omitempty"`
	Hostname  string       `json:"hostname,omitempty"`
	// Share is its percentage of the answers.
	Share float64 `json:"share"`
	// State is "ready", or the reason why it is not preferred.
	State string `json:"state"`
}

// GlobalDNS returns the zones, and the answer for each name.
func (c *Client) GlobalDNS(ctx context.Context) (GlobalDNS, error) {
	return get[GlobalDNS](ctx, c, PathGlobalDNS)
}
