package table

import (
	"net/netip"

	"github.com/cilium/statedb"

	"causeway/identity"
)

// In a cluster that is routed by address, several nodes may claim one IP. The
// claims table has them all, and the addresses table the latest. The result
// depends only on which claims exist, not on the order of their arrival.
//
// A transaction that writes claims must hold both tables.

func claimKey(a identity.Address) string { return claimsPrefix(a.Cluster, a.Prefix) + a.Node }

func claimsPrefix(cluster string, ip netip.Prefix) string { return cluster + "/" + ip.String() + "|" }

// ClaimsTo lists all nodes' claims to an IP of a cluster.
func (t *Tables) ClaimsTo(txn statedb.ReadTxn, cluster string, ip netip.Addr) []identity.Address {
	return objects(t.Claims.Prefix(txn, t.Claims.ByKey(claimsPrefix(cluster, netip.PrefixFrom(ip, ip.BitLen())))))
}

// PutClaim writes a node's claim, and updates the IP's address row.
func PutClaim(txn statedb.WriteTxn, t *Tables, claim identity.Address) error {
	if _, err := Put(txn, t.Claims, claim, Equal); err != nil {
		return err
	}
	return resolveClaims(txn, t, claim.Cluster, claim.Prefix)
}

// DropClaim removes a node's claim. Another node's claim to the IP is not
// affected.
func DropClaim(txn statedb.WriteTxn, t *Tables, node identity.NodeName, ip netip.Addr) error {
	prefix := netip.PrefixFrom(ip, ip.BitLen())
	if err := Remove(txn, t.Claims, claimsPrefix(node.Cluster, prefix)+node.Node); err != nil {
		return err
	}
	return resolveClaims(txn, t, node.Cluster, prefix)
}

// resolveClaims makes the latest claim the IP's address row. A node's own IP
// takes precedence: nodes and pods may get their addresses from one subnet.
func resolveClaims(txn statedb.WriteTxn, t *Tables, cluster string, ip netip.Prefix) error {
	key := t.Addresses.Key(identity.Address{Cluster: cluster, Prefix: ip})
	if row, _, ok := t.Addresses.Get(txn, t.Addresses.ByKey(key)); ok && row.Object.Identity.Reserved() {
		return nil
	}
	var latest *identity.Address
	for row := range t.Claims.Prefix(txn, t.Claims.ByKey(claimsPrefix(cluster, ip))) {
		if latest == nil || row.Object.Supersedes(latest) {
			latest = &row.Object
		}
	}
	if latest == nil {
		return Remove(txn, t.Addresses, key)
	}
	address := *latest
	if owner, ok := t.KnownNodes(txn).ByName(identity.NodeName{Cluster: cluster, Node: address.Node}); ok {
		address.NodeAddress = owner.Address // It may have changed since the claim.
	}
	_, err := Put(txn, t.Addresses, address, Equal)
	return err
}

// DropNodeAddress removes the row of a node's own IP or CIDR. If a pod has
// claimed the IP since, the pod's row replaces it.
func DropNodeAddress(txn statedb.WriteTxn, t *Tables, a identity.Address) error {
	if err := Remove(txn, t.Addresses, t.Addresses.Key(a)); err != nil {
		return err
	}
	return resolveClaims(txn, t, a.Cluster, a.Prefix)
}
