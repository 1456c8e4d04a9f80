package plan

import (
	"net/netip"

	"causeway/identity"
)

// The limits of the public address plan, which gives each cluster 32 addresses.
const (
	MaxNATClusters = 7
	MaxNATNodes    = 20
)

// Host numbers. A machine behind 1:1 NAT has the same one in its private and
// its public address.
const (
	HostRouter    = 1
	HostKVStore   = 2
	HostBalancer  = 3 // and the next, after the load balancer has moved
	HostVPCRouter = 5 // the NAT router's private address in a VPC, whose own gateway has 1
	HostNodes     = 10
)

// TransitPort is the port of a cluster's load balancer, TCP and UDP.
const TransitPort = 443

// Internet returns the network between the NAT routers.
func Internet(ipv6 bool) netip.Prefix {
	if ipv6 {
		return netip.MustParsePrefix("2001:db8:8000::/64")
	}
	return netip.MustParsePrefix("203.0.113.0/24")
}

// OnInternet returns one of a cluster's public addresses.
func OnInternet(ipv6 bool, c identity.ClusterID, host int) netip.Addr {
	raw := Internet(ipv6).Addr().AsSlice()
	raw[len(raw)-1] = byte(32*int(c) + host)
	a, _ := netip.AddrFromSlice(raw)
	return a
}

// BalancerName returns the host name of a cluster's load balancer.
func BalancerName(cluster string) string { return "transit." + cluster + ".example" }
