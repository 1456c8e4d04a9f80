package identity

import (
	"fmt"
	"iter"
	"net/netip"
	"slices"

	"causeway/internal/iprange"
)

// Channel is a source of entries and the scope it is authorized for: a
// cluster's etcd or gossip may publish only that cluster's entries. Its methods
// return nil, or a one-sentence error explaining why an entry is rejected. They
// expect decoded, and therefore well-formed, entries.
type Channel struct {
	Cluster string
	ID      ClusterID
	// PodCIDRs are the CIDRs that the cluster announces. They must contain its
	// nodes' pod CIDRs.
	PodCIDRs []netip.Prefix
	// ByAddress is true if the cluster is routed by address. Its nodes are then
	// numbered, may be inside PodCIDRs, and may have pods anywhere in them.
	ByAddress bool
	// Nodes holds the nodes accepted so far from all clusters. It may be nil if
	// there are none.
	Nodes Nodes
}

// Nodes lets a Channel look up previously accepted nodes.
type Nodes interface {
	// ByName returns the node of that name.
	ByName(NodeName) (Node, bool)
	// ByAddress returns the node with that underlay address.
	ByAddress(netip.Addr) (Node, bool)
	// ByKey returns the node that has the key, in whichever slot.
	ByKey(WireGuardKey) (Node, bool)
	// Overlapping returns the nodes that have a Routed prefix which overlaps p.
	Overlapping(p netip.Prefix) iter.Seq[Node]
}

// CheckCluster returns an error if info does not describe the expected cluster.
func (c Channel) CheckCluster(info ClusterInfo) error {
	return c.CheckOrigin("cluster entry", info.Name, info.ID)
}

// CheckNode returns an error if the channel may not publish n. It rejects a
// node that belongs to another cluster, has pod CIDRs outside the cluster's,
// has an address inside the cluster's pod CIDRs, or uses another machine's
// name, address, tunnel key or pod CIDR. Tunnel addresses derive from pod
// CIDRs, so they are unique too.
func (c Channel) CheckNode(n Node) error {
	what := "node entry " + n.NodeName().String()
	if err := c.CheckOrigin(what, n.Cluster, n.ClusterID); err != nil {
		return err
	}
	if n.Numbered() != c.ByAddress {
		return fmt.Errorf("%s: its cluster.routeByAddress setting differs from cluster %s's; use the same on all nodes",
			what, c.Cluster)
	}
	for _, p := range n.PodCIDRs {
		if !iprange.AnyContains(c.PodCIDRs, p) {
			return fmt.Errorf("%s: pod CIDR %s is outside of cluster %s's %v", what, p, c.Cluster, c.PodCIDRs)
		}
	}
	if !c.ByAddress && !n.Path.Indirect() && containsAddr(c.PodCIDRs, n.Address) {
		return fmt.Errorf("%s: address %s is inside its cluster's pod CIDRs %v", what, n.Address, c.PodCIDRs)
	}
	if c.Nodes == nil {
		return nil
	}
	if err := c.checkConflicts(n); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// checkConflicts returns an error if another node already has n's name, address,
// tunnel key or CIDR.
func (c Channel) checkConflicts(n Node) error {
	if same, ok := c.Nodes.ByName(n.NodeName()); ok && same.Instance != n.Instance {
		return fmt.Errorf("the name belongs to another machine (address %s, instance %s; this one is %s, "+
			"instance %s): rename one of them",
			same.OwnAddress(), same.Instance, n.OwnAddress(), n.Instance)
	}
	if rival, ok := c.Nodes.ByAddress(n.Address); ok && rival.NodeName() != n.NodeName() {
		if n.Path.Indirect() {
			return fmt.Errorf(
				"its stand-in address %s is already used by node %s: they need different pod CIDRs or node numbers",
				n.Address, rival.NodeName())
		}
		return fmt.Errorf(
			"address %s is already used by node %s: node addresses must be unique in the mesh, so change one of them",
			n.Address, rival.NodeName())
	}
	for _, k := range n.TunnelKeys {
		if rival, ok := c.Nodes.ByKey(k.Key); ok && rival.NodeName() != n.NodeName() {
			return fmt.Errorf(
				"tunnel key %s is already used by node %s; a cloned node must start with an empty state directory",
				k.Key, rival.NodeName())
		}
	}
	for _, p := range n.Routed() {
		for rival := range c.Nodes.Overlapping(p) {
			switch {
			case rival.NodeName() == n.NodeName():
			case n.Numbered():
				return fmt.Errorf("node number %d is already used by node %s", n.Number, rival.NodeName())
			default:
				return fmt.Errorf("pod CIDR %s overlaps node %s's %v", p, rival.NodeName(), rival.PodCIDRs)
			}
		}
	}
	return nil
}

// CheckAddress returns an error if the channel may not publish a. The owner is
// the previously accepted node named by a.Node.
func (c Channel) CheckAddress(a Address, owner Node) error {
	what := string(a.Prefix.Addr().AppendTo(append(make([]byte, 0, 64), "address entry "...)))
	if err := c.CheckOrigin(what, a.Cluster, c.ID); err != nil {
		return err
	}
	if err := c.checkNumber(what, a.Identity); err != nil {
		return err
	}
	if a.ClusterID != c.ID {
		return fmt.Errorf("%s: cluster ID is %d, not %d", what, a.ClusterID, c.ID)
	}
	return c.CheckOwner(what, a.Prefix.Addr(), a.Cluster, a.Node, owner)
}

// CheckIdentity returns an error if the channel may not define identity i.
func (c Channel) CheckIdentity(i Identity) error {
	what := fmt.Sprintf("identity entry %d", uint32(i.Number))
	if err := c.CheckOrigin(what, i.Cluster, c.ID); err != nil {
		return err
	}
	return c.checkNumber(what, i.Number)
}

// CheckPodAddress applies the rules for a node's backends to a backend of a
// cluster-owned slice. The address must be in the cluster's pod CIDRs and, if
// the backend names a node, belong to that node. A peer's service can therefore
// lead only to the peer's own pods, and not to another cluster's pods or to a
// machine that only this cluster can reach.
func (c Channel) CheckPodAddress(what string, address netip.Addr, node string) error {
	if !containsAddr(c.PodCIDRs, address) {
		return fmt.Errorf(
			"%s: address %s is outside of cluster %s's pod CIDRs %v: only its pods can be backends for other clusters",
			what, address, c.Cluster, c.PodCIDRs)
	}
	if node == "" || c.Nodes == nil {
		return nil
	}
	if owner, ok := c.Nodes.ByName(NodeName{c.Cluster, node}); ok {
		return c.CheckOwner(what, address, c.Cluster, node, owner)
	}
	return nil
}

// CheckOrigin checks that an entry's cluster is the channel's, by name and by ID.
func (c Channel) CheckOrigin(what, cluster string, id ClusterID) error {
	if cluster != c.Cluster {
		return fmt.Errorf("%s: it belongs to cluster %s, but came from cluster %s", what, cluster, c.Cluster)
	}
	if id != c.ID {
		return fmt.Errorf("%s: cluster %s has ID %d here, not %d", what, cluster, c.ID, id)
	}
	return nil
}

func (c Channel) checkNumber(what string, n Number) error {
	if n.Cluster() != c.ID {
		return fmt.Errorf("%s: identity %d belongs to cluster %d, not %d", what, uint32(n), n.Cluster(), c.ID)
	}
	return nil
}

// CheckOwner checks that owner is the node named by the entry, and that it may
// assign the address.
func (c Channel) CheckOwner(what string, a netip.Addr, cluster, node string, owner Node) error {
	if want := (NodeName{cluster, node}); owner.NodeName() != want {
		return fmt.Errorf("%s: its node %s is not known", what, want)
	}
	if c.ByAddress {
		if !containsAddr(c.PodCIDRs, a) {
			return fmt.Errorf("%s: address %s is outside of cluster %s's pod CIDRs %v", what, a, c.Cluster, c.PodCIDRs)
		}
		return nil
	}
	if !containsAddr(owner.PodCIDRs, a) {
		return fmt.Errorf("%s: address %s is outside of node %s's pod CIDRs %v",
			what, a, owner.NodeName(), owner.PodCIDRs)
	}
	return nil
}

// NodeName returns the node's name in the mesh.
func (n *Node) NodeName() NodeName { return NodeName{n.Cluster, n.Name} }

// PodSides returns the node's own IPs on the pod network: the second address of
// each pod CIDR, which is never assigned to a pod. The first result is PodSide.
// The L7 proxy uses all of them as source addresses. Those of a numbered node
// are in MeshTunnelRanges, so they have aliases only if their cluster ID has one.
func (n *Node) PodSides() (sides []netip.Addr) {
	if n.Numbered() {
		for _, family := range n.Families {
			sides = append(sides, n.numberedAddress(family, true, 0))
		}
		return sides
	}
	for _, p := range n.PodCIDRs {
		if a := p.Masked().Addr().Next(); p.Contains(a) {
			sides = append(sides, a)
		}
	}
	return sides
}

// PodSide returns the pod network IP at which the node responds to datapath
// probes. It is the second address of the first pod CIDR and is never assigned
// to a pod. The result is invalid if there is no such address.
func (n *Node) PodSide() netip.Addr {
	if n.Numbered() && len(n.Families) > 0 {
		return n.numberedAddress(n.Families[0], true, 0)
	}
	if len(n.PodCIDRs) == 0 {
		return netip.Addr{}
	}
	if a := n.PodCIDRs[0].Masked().Addr().Next(); n.PodCIDRs[0].Contains(a) {
		return a
	}
	return netip.Addr{}
}

// NodeList implements Nodes with a slice, for small numbers of nodes.
type NodeList []Node

// ByName implements Nodes.
func (l NodeList) ByName(name NodeName) (Node, bool) {
	return l.find(func(n *Node) bool { return n.NodeName() == name })
}

// ByAddress implements Nodes.
func (l NodeList) ByAddress(a netip.Addr) (Node, bool) {
	return l.find(func(n *Node) bool { return n.Address == a })
}

// ByKey implements Nodes.
func (l NodeList) ByKey(key WireGuardKey) (Node, bool) {
	return l.find(func(n *Node) bool {
		return slices.ContainsFunc(n.TunnelKeys, func(k TunnelKey) bool { return k.Key == key })
	})
}

// Overlapping implements Nodes.
func (l NodeList) Overlapping(p netip.Prefix) iter.Seq[Node] {
	return func(yield func(Node) bool) {
		for _, n := range l {
			if slices.ContainsFunc(n.Routed(), p.Overlaps) && !yield(n) {
				return
			}
		}
	}
}

func (l NodeList) find(match func(*Node) bool) (Node, bool) {
	for i := range l {
		if match(&l[i]) {
			return l[i], true
		}
	}
	return Node{}, false
}
