package identity

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
)

// Encryption selects which node-to-node traffic a cluster encrypts.
type Encryption string

const (
	EncryptAll          Encryption = "all"           // all node-to-node traffic
	EncryptInterCluster Encryption = "inter-cluster" // traffic to nodes in other clusters
	EncryptOff          Encryption = "off"
)

// ParseEncryption parses a configured mode. Empty means EncryptAll.
func ParseEncryption(s string) (Encryption, error) {
	switch e := Encryption(s); e {
	case "":
		return EncryptAll, nil
	case EncryptAll, EncryptInterCluster, EncryptOff:
		return e, nil
	}
	return "", fmt.Errorf("encryption mode %s is not one of all, inter-cluster and off", quote(s))
}

// Covers reports whether this mode encrypts traffic to a node in the same
// cluster or, if sameCluster is false, in another cluster.
func (e Encryption) Covers(sameCluster bool) bool {
	return e == EncryptAll || (e == EncryptInterCluster && !sameCluster)
}

// Wants reports whether n requires encryption for traffic with nodes in
// cluster, in which case that traffic is encrypted.
func (n *Node) Wants(cluster string) bool {
	// VXLAN crosses neither NAT nor a transit node.
	return n.Path.Indirect() || n.Encryption.Covers(n.Cluster == cluster)
}

// WireGuardKeySize is the length of a Curve25519 public key, in bytes.
const WireGuardKeySize = 32

// WireGuardKey is a WireGuard public key. Its text form is base64, as printed
// by "wg show".
type WireGuardKey [WireGuardKeySize]byte

func (k WireGuardKey) String() string { return base64.StdEncoding.EncodeToString(k[:]) }

// MarshalText implements encoding.TextMarshaler.
func (k WireGuardKey) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler. It rejects keys that have
// the wrong length or fail Check.
func (k *WireGuardKey) UnmarshalText(text []byte) error {
	if len(text) > 2*WireGuardKeySize {
		return fmt.Errorf("WireGuard key has %d characters instead of 44", len(text))
	}
	raw, err := base64.StdEncoding.Strict().DecodeString(string(text))
	if err != nil {
		return errors.New("WireGuard key is not base64")
	}
	if len(raw) != WireGuardKeySize {
		return fmt.Errorf("WireGuard key of %d bytes; a public key has %d", len(raw), WireGuardKeySize)
	}
	key := WireGuardKey(raw)
	if err := key.Check(); err != nil {
		return err
	}
	*k = key
	return nil
}

// TunnelSlots is the maximum number of keys per node: the current key and,
// during rotation, the new one. Each slot (0 or 1) has its own interface, UDP
// port and tunnel address, so both keys work at once and rotation loses no
// packets.
const TunnelSlots = 2

// TunnelKey is a node's WireGuard public key, with its slot and port.
type TunnelKey struct {
	Slot uint8        `json:"slot"`
	Key  WireGuardKey `json:"key"`
	// Port is the UDP port of the slot's device, at the node's address.
	Port uint16 `json:"port"`
}

// TunnelAddress returns the node's IP in the encrypted tunnel for a slot. The
// IP exists only inside WireGuard, which binds it to the slot's key.
//
// It is the third or fourth address of the node's first pod CIDR, which no pod
// uses (the second is PodSide). In chained mode pods may use those addresses,
// so chainedTunnelAddress derives another from the CIDR. The result is invalid
// if the pod CIDR is missing or too small. A numbered node has only its mesh
// tunnel addresses.
func (n *Node) TunnelAddress(slot uint8) netip.Addr {
	if n.Numbered() {
		return n.MeshTunnelAddress(slot)
	}
	a := n.PodSide()
	if !a.IsValid() || slot >= TunnelSlots {
		return netip.Addr{}
	}
	if n.Chained {
		return chainedTunnelAddress(n.PodCIDRs[0].Masked(), slot)
	}
	for range int(slot) + 1 {
		a = a.Next()
	}
	if !n.PodCIDRs[0].Contains(a) {
		return netip.Addr{} // the CIDR is too small, and this address is another node's
	}
	return a
}

// MinChainedIPv4 is the maximum prefix length of a chained node's IPv4 pod
// CIDR, because only 27 bits are available to distinguish nodes.
const MinChainedIPv4 = 27

// chainedTunnelAddress derives a tunnel address from the node's pod CIDR, which makes it
// unique. An IPv4 address is in the reserved 240.0.0.0/4 (RFC 1112, section 4), and
// consists of the CIDR's first 27 bits and the slot. An IPv6 address is near the end of the
// CIDR, which is too large for pod allocation to reach it. For example, 10.1.1.0/24 gives
// 240.160.16.16 and 240.160.16.17, and an IPv6 CIDR its second and third address from the
// end.
func chainedTunnelAddress(pods netip.Prefix, slot uint8) netip.Addr {
	if pods.Addr().Is4() {
		if pods.Bits() > MinChainedIPv4 {
			return netip.Addr{}
		}
		base := pods.Addr().As4()
		var a [4]byte
		binary.BigEndian.PutUint32(a[:],
			0xf0000000|binary.BigEndian.Uint32(base[:])>>(32-MinChainedIPv4)<<1|uint32(slot))
		return netip.AddrFrom4(a)
	}
	a := pods.Addr().As16()
	for bit := pods.Bits(); bit < 128; bit++ {
		a[bit/8] |= 0x80 >> (bit % 8)
	}
	a[15] -= slot + 1
	return netip.AddrFrom16(a)
}

// ChainedTunnelRanges returns the CIDRs of the IPv4 tunnel addresses that chained nodes
// derive from a cluster's pod CIDRs.
func ChainedTunnelRanges(pods []netip.Prefix) (ranges []netip.Prefix) {
	for _, p := range pods {
		if first := chainedTunnelAddress(p.Masked(), 0); first.Is4() {
			ranges = append(ranges, netip.PrefixFrom(first, p.Bits()+4))
		}
	}
	return ranges
}

// ReservedPodAddresses is the number of addresses reserved at the start of a
// node's first pod CIDR: the network address, PodSide and the tunnel addresses.
const ReservedPodAddresses = 2 + TunnelSlots

// TunnelMode selects how packets are sent to a node.
type TunnelMode string

const (
	TunnelWireGuard TunnelMode = "wireguard" // VXLAN inside WireGuard
	TunnelPlain     TunnelMode = "plain"     // unencrypted VXLAN on the underlay, as configured
	TunnelClosed    TunnelMode = "closed"    // no traffic: encryption is required but unavailable
)

// Tunnel is a row of the derived tunnels table. It describes how the local node
// sends packets to another node.
type Tunnel struct {
	Cluster   string     `json:"cluster"`
	ClusterID ClusterID  `json:"clusterID"`
	Node      string     `json:"node"`
	Mode      TunnelMode `json:"mode"`
	// IDAlias is copied from the Node.
	IDAlias IDAlias `json:"idAlias,omitzero"`
	// Why explains in one sentence why the tunnel is closed.
	Why string `json:"why,omitempty"`
	// Address is the node's underlay IP or stand-in, which identifies it in the
	// addresses table.
	Address netip.Addr `json:"address"`
	// Path, RealAddress and PublicAddress are copied from the Node.
	Path          Path       `json:"path,omitempty"`
	RealAddress   netip.Addr `json:"realAddress,omitzero"`
	PublicAddress netip.Addr `json:"publicAddress,omitzero"`
	// OtherAddress is copied from the Node.
	OtherAddress netip.Addr `json:"otherAddress,omitzero"`
	// PodCIDRs and RealPodCIDRs are copied from the Node.
	PodCIDRs     []netip.Prefix `json:"podCIDRs"`
	RealPodCIDRs []netip.Prefix `json:"realPodCIDRs,omitempty"`
	// Number, Families, Ranges, Dual and AddressAliased are copied from the Node.
	Number         uint16     `json:"number,omitempty"`
	Families       []Family   `json:"families,omitempty"`
	Ranges         Aliases    `json:"-"`
	Dual           DualRanges `json:"-"`
	AddressAliased bool       `json:"addressAliased,omitempty"`
	// Mesh is true if both ends use mesh tunnel addresses; see
	// Node.NeedsMeshTunnel.
	Mesh bool `json:"mesh,omitempty"`
	// Keys lists the node's keys. In wireguard mode each becomes a WireGuard
	// peer.
	Keys []TunnelKey `json:"keys,omitempty"`
	// Local and Remote are the outer IPs of VXLAN packets sent to the node.
	// They are tunnel addresses in wireguard mode, underlay addresses in plain
	// mode, and unset in closed mode.
	Local  netip.Addr `json:"localAddress,omitzero"`
	Remote netip.Addr `json:"remoteAddress,omitzero"`
	// MTU is the size in bytes of the largest pod IP packet that can reach the
	// node.
	MTU int `json:"mtu"`
	// Either is true just after a mode change, while both encrypted and
	// unencrypted packets are accepted.
	Either bool `json:"either,omitempty"`
	// Self is true for the local node's row, which is never a destination.
	Self bool `json:"self,omitempty"`
	// Chained is copied from the Node.
	Chained bool `json:"chained,omitempty"`
	// VXLANPort is copied from the Node.
	VXLANPort uint16 `json:"vxlanPort,omitempty"`
	// Exempt06 is true for a peer's node of 0.6.0 that reaches this node's servers through the tunnel.
	Exempt06 bool `json:"-"`
	// AtAddress is true for an AddressAliased node on the direct path that is known to be at Address.
	// That is then no other machine's, so pods' connections to it take the tunnel.
	AtAddress bool `json:"-"`
	// Unproven is true for a peer's node that is not AddressAliased, while Address may be another
	// machine's. Pods' packets to it are dropped, because they would lose their identity on the network.
	Unproven bool `json:"-"`
	// Unrouted is true if another CNI plugin routes traffic to the node's pods.
	Unrouted bool `json:"unrouted,omitempty"`
	// EncryptsPods is true if that traffic takes this tunnel; see Node.EncryptsPods.
	EncryptsPods bool `json:"encryptsPods,omitempty"`
}

// NodeName returns the node's name in the mesh.
func (t *Tunnel) NodeName() NodeName { return NodeName{t.Cluster, t.Node} }

// TunnelAddress returns the node's tunnel address of a slot; see Node.TunnelEnd.
func (t *Tunnel) TunnelAddress(slot uint8) netip.Addr {
	return t.node().TunnelEnd(slot, t.Mesh)
}

// Routed returns the prefixes that belong to the node; see Node.Routed.
func (t *Tunnel) Routed() []netip.Prefix { return t.node().Routed() }

// PodSides returns the node's IPs on the pod network; see Node.PodSides.
func (t *Tunnel) PodSides() []netip.Addr { return t.node().PodSides() }

// node returns the fields of the Node that its addresses derive from.
func (t *Tunnel) node() *Node {
	return &Node{
		ClusterID: t.ClusterID, PodCIDRs: t.PodCIDRs, RealPodCIDRs: t.RealPodCIDRs, Chained: t.Chained,
		Number: t.Number, Families: t.Families,
	}
}

// Equal reports whether two rows are equal.
func (t Tunnel) Equal(other Tunnel) bool {
	return t.Cluster == other.Cluster && t.ClusterID == other.ClusterID && t.Node == other.Node &&
		t.Mode == other.Mode && t.Why == other.Why &&
		t.Address == other.Address && slices.Equal(t.PodCIDRs, other.PodCIDRs) && slices.Equal(t.Keys, other.Keys) &&
		t.Local == other.Local && t.Remote == other.Remote && t.MTU == other.MTU && t.Either == other.Either &&
		t.Self == other.Self && t.VXLANPort == other.VXLANPort &&
		t.Chained == other.Chained && t.Unrouted == other.Unrouted &&
		t.Mesh == other.Mesh && slices.Equal(t.RealPodCIDRs, other.RealPodCIDRs) &&
		t.Number == other.Number && slices.Equal(t.Families, other.Families) && slices.Equal(t.Ranges, other.Ranges) &&
		t.AddressAliased == other.AddressAliased && slices.Equal(t.Dual, other.Dual) &&
		t.OtherAddress == other.OtherAddress && t.Path == other.Path && t.RealAddress == other.RealAddress &&
		t.PublicAddress == other.PublicAddress && t.IDAlias == other.IDAlias && t.EncryptsPods == other.EncryptsPods &&
		t.Exempt06 == other.Exempt06 && t.AtAddress == other.AtAddress && t.Unproven == other.Unproven
}
