package services

import (
	"net/netip"

	"github.com/cilium/statedb"

	"causeway/identity"
)

// LeaveLocalL7 sets lb.ServiceView.LeaveLocalL7. Call it before Run.
func (b *Deriver) LeaveLocalL7() { b.leaveLocalL7 = true }

// tunnelsInCluster reports whether this node's proxy and NAT reach the pods of
// its own cluster. In chained mode with pod CIDRs, their nodes must know to reply
// through the tunnel.
func (b *Deriver) tunnelsInCluster() bool { return !b.hasOlderNodes.Load() }

// onNode notes a node that has changed.
func (b *Deriver) onNode(read statedb.ReadTxn, n identity.Node, gone bool) error {
	b.markServicesAt(read, n.Address)
	if !b.node.Chained || b.node.Numbered() || n.Cluster != b.node.Cluster {
		return nil
	}
	if gone || n.ClusterTunnel {
		delete(b.olderNodes, n.Name)
	} else {
		b.olderNodes[n.Name] = struct{}{}
	}
	if has := len(b.olderNodes) > 0; b.hasOlderNodes.Swap(has) != has {
		b.markAll(read)
	}
	return nil
}

// nodePortAddresses returns the addresses that serve node ports. In chained mode
// those are the node's primary ones, because kube-proxy may keep the others closed.
func (b *Deriver) nodePortAddresses() []netip.Addr {
	switch {
	case !b.node.Chained:
		return *b.addresses.Load()
	case b.node.OtherAddress.IsValid():
		return []netip.Addr{b.node.Address, b.node.OtherAddress}
	}
	return []netip.Addr{b.node.Address}
}
