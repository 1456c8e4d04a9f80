package table

import (
	"iter"
	"net/netip"

	"github.com/cilium/statedb"

	"causeway/identity"
)

// PutNodeAddresses writes the address rows for a node's own IPs and its pod
// CIDRs. The CIDR rows route packets to the node even before a pod's entry
// arrives. A numbered node has rows for its pod-side addresses instead.
func PutNodeAddresses(txn statedb.WriteTxn, t *Tables, node identity.Node) error {
	row := identity.Address{
		Cluster: node.Cluster, ClusterID: node.ClusterID, Node: node.Name, NodeAddress: node.Address,
		Version: node.Version, Local: node.Local,
	}
	row.Prefix = netip.PrefixFrom(node.Address, node.Address.BitLen())
	row.Identity = identity.RemoteNode
	if node.Local {
		row.Identity = identity.Host
	}
	own := []netip.Prefix{row.Prefix}
	tunneled := node.Local || !node.Uninstalled
	if node.AddressAliased || !tunneled {
		own = nil
		for _, alias := range node.AddressAliases() {
			own = append(own, alias.Local)
		}
	}
	own = append(own, node.DualAddress().Locals()...)
	if a := node.FormerAddress; a.IsValid() {
		own = append(own, netip.PrefixFrom(a, a.BitLen()))
	}
	known := t.Addresses.RWTable.(*packedTable[identity.Address]).
		hasEntries(txn, t.addressesByNode(node.NodeName().String()))
	want := map[string]struct{}{}
	for _, row.Prefix = range own {
		want[t.Addresses.Key(row)] = struct{}{}
		if _, err := Put(txn, t.Addresses, row, Equal); err != nil {
			return err
		}
	}
	if node.OtherAddress.IsValid() && !node.AddressAliased && tunneled {
		row.Prefix = netip.PrefixFrom(node.OtherAddress, node.OtherAddress.BitLen())
		// Two nodes list the same address while it moves between them. The last
		// writer wins, unless it is a node's tunnel endpoint.
		if old, _, ok := t.Addresses.Get(txn, t.Addresses.ByKey(t.Addresses.Key(row))); !ok ||
			old.Object.NodeAddress != node.OtherAddress {
			want[t.Addresses.Key(row)] = struct{}{}
			if _, err := Put(txn, t.Addresses, row, Equal); err != nil {
				return err
			}
		}
	}
	routed := node.Routed()
	if !node.Numbered() {
		routed = append(node.Dual.Locals(), routed...)
	}
	for _, prefix := range routed {
		row.Prefix = prefix
		row.Identity = identity.Unknown
		want[t.Addresses.Key(row)] = struct{}{}
		if _, err := Put(txn, t.Addresses, row, Equal); err != nil {
			return err
		}
	}
	if !known {
		return nil
	}
	// Remove the node's stale rows, and update its pods' rows to its current
	// address.
	for _, old := range t.AddressesOf(txn, node.NodeName()) {
		address := old.Object
		_, wanted := want[t.Addresses.Key(address)]
		switch {
		case wanted:
		case address.Identity.Reserved(): // the node's own row; pods have cluster identities
			if err := DropNodeAddress(txn, t, address); err != nil {
				return err
			}
		case address.NodeAddress != node.Address:
			address.NodeAddress = node.Address
			if _, err := Put(txn, t.Addresses, address, Equal); err != nil {
				return err
			}
		}
	}
	return nil
}

// AddressesOf lists the addresses on a node, including the node's own.
func (t *Tables) AddressesOf(txn statedb.ReadTxn, node identity.NodeName) []*Row[identity.Address] {
	return rows(t.Addresses.List(txn, t.addressesByNode(node.String())))
}

// KnownNodes returns a view of all clusters' accepted nodes, for use by an
// identity.Channel.
func (t *Tables) KnownNodes(txn statedb.ReadTxn) identity.Nodes { return nodeSnapshot{txn, t} }

// nodeSnapshot implements identity.Nodes on a snapshot of the nodes table.
type nodeSnapshot struct {
	txn    statedb.ReadTxn
	tables *Tables
}

func (n nodeSnapshot) ByName(name identity.NodeName) (identity.Node, bool) {
	row, _, ok := n.tables.Nodes.Get(n.txn, n.tables.Nodes.ByKey(name.String()))
	if !ok {
		return identity.Node{}, false
	}
	return row.Object, true
}

func (n nodeSnapshot) ByAddress(a netip.Addr) (identity.Node, bool) {
	row, _, ok := n.tables.Nodes.Get(n.txn, n.tables.nodesByAddress(a.String()))
	if !ok {
		return identity.Node{}, false
	}
	return row.Object, true
}

func (n nodeSnapshot) ByKey(key identity.WireGuardKey) (identity.Node, bool) {
	row, _, ok := n.tables.Nodes.Get(n.txn, n.tables.nodesByTunnelKey(key.String()))
	if !ok {
		return identity.Node{}, false
	}
	return row.Object, true
}

func (n nodeSnapshot) Overlapping(p netip.Prefix) iter.Seq[identity.Node] {
	nodes := n.tables.Nodes
	byPrefix := n.tables.nodesByPrefix
	bits := prefixBits(p)
	return func(yield func(identity.Node) bool) {
		for length := 1; length <= len(bits); length++ {
			key := bits[:length] // p, and the prefixes in it
			if length < len(bits) {
				key += endOfBits // a prefix that contains p
			}
			for row := range nodes.Prefix(n.txn, byPrefix(key)) {
				if !yield(row.Object) {
					return
				}
			}
		}
	}
}

// endOfBits ends the keys of the index by prefix. Without it, StateDB's exact
// lookup would scan all longer keys.
const endOfBits = "/"

func routedBits(n identity.Node) (all []string) {
	for _, p := range n.Routed() {
		all = append(all, prefixBits(p)+endOfBits)
	}
	return all
}

// prefixBits spells out a prefix's family and bits. Two prefixes overlap if one
// of the results begins with the other.
func prefixBits(p netip.Prefix) string {
	if !p.IsValid() {
		return ""
	}
	bits := []byte{'6'}
	address := p.Addr().AsSlice()
	if p.Addr().Is4() {
		bits[0] = '4'
	}
	for i := range p.Bits() {
		bits = append(bits, '0'+address[i/8]>>(7-i%8)&1)
	}
	return string(bits)
}
