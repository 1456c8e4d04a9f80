package services

import (
	"fmt"
	"net/netip"

	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/lb"
)

// Guard returns an lb.Guard that rejects pod, node and etcd IPs as service
// addresses. A peer's service address must also be in that peer's service CIDR,
// and outside this node's subnets. This prevents a peer from hijacking traffic to
// another cluster's services or to a server outside the mesh.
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
		if !claims.Own(cluster, ip) {
			return fmt.Sprintf("it is outside cluster %s's service CIDR", cluster)
		}
		if subnet, ok := claims.Subnet(ip); ok {
			return fmt.Sprintf("it is inside this node's subnet %s", subnet)
		}
		return ""
	}
}
