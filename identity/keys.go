package identity

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"causeway/kvstore"
)

// Keys of cluster-wide entries.
const (
	// ClusterKey holds the ClusterInfo.
	ClusterKey = kvstore.Prefix + "cluster"
	// HeartbeatKey holds a Heartbeat that any node may renew. It shows readers
	// that etcd is accepting writes.
	HeartbeatKey = kvstore.Prefix + "heartbeat"
)

// NodesPrefix returns the key prefix for a cluster's nodes.
func NodesPrefix(cluster string) string { return kvstore.Prefix + "nodes/" + cluster + "/" }

// NodeKey returns the key of a node's entry.
func NodeKey(cluster, node string) string { return NodesPrefix(cluster) + node }

// AddressesPrefix returns the key prefix for a cluster's addresses.
func AddressesPrefix(cluster string) string { return kvstore.Prefix + "addresses/" + cluster + "/" }

// AddressKey returns the key under which the owning node publishes an IP's
// identity.
func AddressKey(cluster string, ip netip.Addr) string { return AddressesPrefix(cluster) + ip.String() }

// IdentitiesPrefix returns the prefix of all of a cluster's identity keys:
// numbers, labels and references.
func IdentitiesPrefix(cluster string) string { return kvstore.Prefix + "identities/" + cluster + "/" }

// IDsPrefix returns the key prefix for a cluster's identities indexed by
// number. Agents that watch the cluster read these keys.
func IDsPrefix(cluster string) string { return IdentitiesPrefix(cluster) + "ids/" }

// IdentityKey returns the key that holds an identity's labels.
func IdentityKey(cluster string, n Number) string { return IDsPrefix(cluster) + decimal(n) }

// LabelsPrefix returns the key prefix for a cluster's identities indexed by
// labels.
func LabelsPrefix(cluster string) string { return IdentitiesPrefix(cluster) + "labels/" }

// LabelsKey returns the key that holds the identity for labels. It ends in the
// SHA-256 of their canonical form.
func LabelsKey(cluster string, labels Labels) string {
	sum := sha256.Sum256([]byte(labels.String()))
	return LabelsPrefix(cluster) + hex.EncodeToString(sum[:])
}

// RefsPrefix returns the key prefix for nodes' references to identity n.
func RefsPrefix(cluster string, n Number) string { return refsPrefix(cluster) + decimal(n) + "/" }

func refsPrefix(cluster string) string { return IdentitiesPrefix(cluster) + "refs/" }

// RefKey returns the key of a node's reference to identity n.
func RefKey(cluster string, n Number, node string) string { return RefsPrefix(cluster, n) + node }

// SyncedPrefix returns the key prefix for a cluster's sync markers.
func SyncedPrefix(cluster string) string { return kvstore.Prefix + "synced/" + cluster + "/" }

// SyncedKey returns the key of the marker that a node writes once it has
// published all its entries. The publisher of the cluster's services passes
// ServicesMark as node.
func SyncedKey(cluster, node string) string { return SyncedPrefix(cluster) + node }

// ServicesMark replaces the node name in the sync marker for the cluster's
// exported services and slices. It is not a valid DNS label, so it cannot
// collide with a node name.
const ServicesMark = "_services"

// splitKey returns the n parts after prefix.
func splitKey(key, prefix string, n int) ([]string, error) {
	rest, found := strings.CutPrefix(key, prefix)
	parts := strings.Split(rest, "/")
	if !found || len(parts) != n {
		return nil, fmt.Errorf("key %s is not a valid entry key under %s", quote(key), prefix)
	}
	return parts, nil
}

// decimal formats n as digits. Unlike String, it does so for reserved
// identities too.
func decimal(n Number) string { return strconv.FormatUint(uint64(n), 10) }
