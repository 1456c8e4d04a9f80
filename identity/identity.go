// Package identity maps labels to numeric security identities that are valid
// across the mesh, and IP addresses to identities and owning nodes. It defines
// the StateDB row types for these mappings and their etcd encoding, and
// allocates identities.
package identity

import (
	"fmt"
	"strconv"
)

// ClusterID identifies a cluster in the mesh. Valid IDs are 1–255; 0 means
// none.
type ClusterID uint8

// Number is a 24-bit security identity. The upper 8 bits are the cluster ID,
// and the lower 16 are allocated by that cluster. Values 0–255 are reserved and
// mean the same in every cluster. Every VXLAN packet carries an identity as its
// VNI.
type Number uint32

// Reserved identities. The values match Cilium's, for compatibility with tools.
const (
	Unknown    Number = 0
	Host       Number = 1 // the local node
	World      Number = 2 // outside of the mesh
	Health     Number = 4
	Init       Number = 5 // an endpoint whose labels are not known yet
	RemoteNode Number = 6 // another node of the mesh
	Ingress    Number = 8 // a gateway proxy, on any node of the mesh

	// MaxReserved is the last reserved number.
	MaxReserved Number = 255
	// MinLocal and MaxLocal bound the lower 16 bits of an allocated identity.
	MinLocal Number = 256
	MaxLocal Number = 65535
	// Max is the largest possible identity.
	Max Number = 1<<24 - 1
)

var reservedNames = map[Number]string{
	Unknown: "unknown", Host: "host", World: "world", Health: "health", Init: "init", RemoteNode: "remote-node",
	Ingress: "ingress",
}

// Compose returns the identity of a cluster with the given lower 16 bits.
func Compose(cluster ClusterID, local uint16) Number {
	return Number(cluster)<<16 | Number(local)
}

// Cluster returns the ID of the owning cluster (the upper 8 bits), or 0 for a
// reserved identity.
func (n Number) Cluster() ClusterID { return ClusterID(n >> 16) }

// Reserved reports whether n is a reserved identity, which no cluster
// allocates.
func (n Number) Reserved() bool { return n <= MaxReserved }

// Valid reports whether a cluster can allocate n: it fits in 24 bits and has a
// non-zero cluster ID and an unreserved local part.
func (n Number) Valid() bool {
	return n <= Max && n.Cluster() != 0 && n&0xffff >= MinLocal
}

// String returns the decimal number, or the name of a reserved identity.
func (n Number) String() string {
	if name, ok := reservedNames[n]; ok {
		return name
	}
	return strconv.FormatUint(uint64(n), 10)
}

// Detail returns the number with its cluster, "65792 (cluster 1, local 256)".
func (n Number) Detail() string {
	if n.Reserved() {
		return "reserved:" + n.String()
	}
	return fmt.Sprintf("%d (cluster %d, local %d)", uint32(n), n.Cluster(), n&0xffff)
}

// ProxyTag marks the L7 proxy's connections. It is combined with the original
// client's identity in SO_PRIORITY, and the BPF program on the tunnel interface
// sends tagged packets with that identity. SO_MARK is not used because other
// software shares its bits: kube-proxy masquerades packets that have one of
// them set.
const ProxyTag = 0xcb000000

// Masqueraded is a flag beside the identity in ProxyTag, for a client from another node.
// Unless a rule selects that, policies take it for an external client.
const Masqueraded = 1 << 26

// Claimed is a flag beside Masqueraded: only deny rules apply to the identity. ProxyTag has this
// bit, so a client is combined with the tag by XOR.
const Claimed = 1 << 27

// Checked is a flag in ProxyTag, for a connection whose requests have passed a Service's
// authentication. The gateway proxy may not set a tag, and uses CheckedPriority instead.
const Checked, CheckedPriority = 1 << 25, 5
