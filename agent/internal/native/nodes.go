package native

import (
	"net/netip"
	"slices"

	"causeway/identity"
)

// Node is a node of this cluster.
type Node struct {
	Name     string
	Cluster  identity.ClusterID
	Address  netip.Addr
	PodCIDRs []netip.Prefix
	// Sides are its pod-side addresses, in the IP families that this node has too.
	Sides []netip.Addr
	// MTU is the tunnel's, which pods keep.
	MTU int
	// Excluded says why the pair must use the tunnel, or is empty.
	Excluded string
}

// Describe returns how self sees the node n, to which it has the tunnel t.
func Describe(self, n *identity.Node, t *identity.Tunnel) Node {
	out := Node{Name: n.Name, Cluster: n.ClusterID, Address: n.Address, PodCIDRs: n.PodCIDRs, MTU: min(t.MTU, self.MTU)}
	out.Sides = slices.DeleteFunc(n.PodSides(), func(side netip.Addr) bool {
		return !slices.ContainsFunc(self.PodCIDRs, func(p netip.Prefix) bool { return p.Addr().Is4() == side.Is4() })
	})
	switch {
	case t.Mode != identity.TunnelPlain:
		out.Excluded = "traffic to it must be encrypted"
	case !n.NativeRouting:
		out.Excluded = "it does not use hybrid routing"
	case len(out.Sides) == 0 || out.Sides[0] != n.PodSide():
		out.Excluded = "this node has no pod CIDR in its primary IP family"
	}
	return out
}

// side returns the pod-side address in an IP's family, if there is one.
func (n *Node) side(ip netip.Addr) netip.Addr {
	for _, side := range n.Sides {
		if side.Is4() == ip.Is4() {
			return side
		}
	}
	return netip.Addr{}
}

// maySendAs is the rule for pod identities in the tunnel; see overlay.c.
func (n *Node) maySendAs(ip netip.Addr, id identity.Number) bool {
	return id == identity.Compose(n.Cluster, uint16(id)) && identity.Number(uint16(id)) > identity.MaxReserved &&
		!slices.Contains(n.Sides, ip) && slices.ContainsFunc(n.PodCIDRs, func(p netip.Prefix) bool { return p.Contains(ip) })
}
