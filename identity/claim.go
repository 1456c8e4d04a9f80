package identity

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"strings"
	"time"

	"causeway/kvstore"
)

// In a cluster that is routed by address, an address moves between nodes, and
// the previous node may be unable to withdraw its entry. Each node therefore
// publishes a claim under its own key, and readers choose the latest.
//
// Claims are ordered by a timestamp that is fixed when the pod gets the address.
// An etcd revision would not do: a restart, a new lease or a restore rewrites
// the key, which would make a stale claim the latest.

// ClaimsPrefix returns the key prefix for a cluster's address claims.
func ClaimsPrefix(cluster string) string { return kvstore.Prefix + "claims/" + cluster + "/" }

// ClaimKey returns the key under which a node claims an IP for one of its pods.
func ClaimKey(cluster, node string, ip netip.Addr) string {
	return ClaimsPrefix(cluster) + node + "/" + ip.String()
}

// ParseClaimKey is the inverse of ClaimKey. It reports false for other keys.
func ParseClaimKey(key string) (node NodeName, ip netip.Addr, ok bool) {
	if !strings.HasPrefix(key, kvstore.Prefix+"claims/") {
		return node, ip, false
	}
	parts, err := splitKey(key, kvstore.Prefix+"claims/", 3)
	if err != nil {
		return node, ip, false
	}
	ip, err = netip.ParseAddr(parts[2])
	return NodeName{parts[0], parts[1]}, ip, err == nil && ip.String() == parts[2]
}

// DecodeClaim decodes and validates the claim stored under key, like
// DecodeAddress. EncodeAddress produces the value.
func DecodeClaim(key string, value []byte) (Address, error) {
	a, err := decodeClaim(key, value)
	if err != nil {
		return Address{}, fmt.Errorf("address claim %s: %w", entryName(key, "claims/"), err)
	}
	return a, nil
}

func decodeClaim(key string, value []byte) (Address, error) {
	node, ip, ok := ParseClaimKey(key)
	if !ok {
		return Address{}, errors.New("the key is not claims/CLUSTER/NODE/IP")
	}
	a, err := decodeAddress(AddressKey(node.Cluster, ip), value)
	switch {
	case err != nil:
		return a, err
	case a.Node != node.Node:
		return a, fmt.Errorf("the value is for node %s, but the key is for %s", a.Node, quote(node.Node))
	case a.Claimed == 0 || a.Claimed > math.MaxInt64:
		return a, errors.New("the claim's timestamp is missing or out of range")
	}
	return a, nil
}

// Supersedes reports whether a is a later claim than b to the same IP. The node name breaks
// ties, so that all readers agree. The owner thus depends only on which claims exist, so
// etcd and gossip may deliver them in any order.
func (a *Address) Supersedes(b *Address) bool {
	if a.Claimed != b.Claimed {
		return a.Claimed > b.Claimed
	}
	return a.Node > b.Node
}

// NextClaim returns the timestamp for a pod that got its address at the given time. It
// exceeds latest, the highest timestamp known for that address, so the order does not
// depend on the nodes' clocks. If the node has not yet seen the old claim and its clock is
// behind, the address is unreachable until that claim is withdrawn.
func NextClaim(at time.Time, latest uint64) uint64 {
	return min(max(uint64(max(at.UnixNano(), 0)), latest+1), math.MaxInt64)
}
