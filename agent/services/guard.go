package services

import (
	"fmt"
	"net/netip"

	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/lb"
)

// sharedRange is the shared address space of RFC 6598.
var sharedRange = netip.MustParsePrefix("100.64.0.0/10")

// Guard returns an lb.Guard that rejects pod, node and etcd IPs as service
// addresses. A peer's service address must also be in that peer's service CIDR,
// or be a private address outside every cluster's CIDRs. This prevents a peer
// from hijacking traffic to another cluster's services or to the internet.
func Guard(
	self string, tables *table.Tables, claims *clustermesh.Claims, storeAt func(netip.Addr) (cluster string, ok bool),
) lb.Guard {
	return func(cluster string, ip netip.Addr) string {
		if owner, prefix, ok := claims.PodRange(ip); ok {
			return fmt.Sprintf("it is inside the pod CIDR %s of cluster %s", prefix, owner)
		}
		if node, ok := tables.NodeAt(tables.DB.ReadTxn(), ip); ok {
			return "it is the address of node " + node.String()
		}
		if owner, ok := storeAt(ip); ok {
			return "it is the address of cluster " + owner + "'s etcd"
		}
		if cluster == self {
			return "" // local users are trusted to choose any address
		}
		if other, prefix, ok := claims.Foreign(cluster, ip); ok {
			return fmt.Sprintf("it is inside the CIDR %s of cluster %s", prefix, other)
		}
		if owner, ok := claims.Reserved(ip); ok {
			return "it is inside a pod CIDR of cluster " + owner
		}
		if !claims.Own(cluster, ip) && !ip.IsPrivate() && !sharedRange.Contains(ip) {
			return fmt.Sprintf("it is a public address outside cluster %s's service CIDR", cluster)
		}
		return ""
	}
}
