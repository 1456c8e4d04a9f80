package identity

import (
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"strings"

	"causeway/internal/clusterlabels"
	"causeway/internal/codec"
	"causeway/internal/validate"
	"causeway/kvstore"
)

// The stored forms are separate JSON types, so that a table row can gain fields
// without changing the format that other clusters read. They are documented in
// docs/develop/formats.md.

// storedNode is the value at NodeKey.
type storedNode struct {
	Cluster      string         `json:"cluster"`
	ClusterID    ClusterID      `json:"clusterID"`
	Name         string         `json:"name"`
	Address      netip.Addr     `json:"address"`
	OtherAddress netip.Addr     `json:"otherAddress,omitzero"`
	PodCIDRs     []netip.Prefix `json:"podCIDRs,omitempty"`
	Instance     string         `json:"instance"`
	GossipKey    []byte         `json:"gossipKey,omitempty"`
	// TunnelKeys lists the preferred key first.
	TunnelKeys    []TunnelKey    `json:"tunnelKeys,omitempty"`
	Chained       bool           `json:"chained,omitempty"`
	MTU           int            `json:"mtu,omitempty"`
	Encryption    Encryption     `json:"encryption,omitempty"`
	Aliased       []int          `json:"aliased,omitempty"`
	SecondaryIPs  []netip.Addr   `json:"secondaryIPs,omitempty"`
	Gateways      bool           `json:"gateways,omitempty"`
	Subnets       []netip.Prefix `json:"subnets,omitempty"`
	EtcdProxy     bool           `json:"etcdProxy,omitempty"`
	Release       string         `json:"release,omitempty"`
	ChangesPaths  bool           `json:"changesPaths,omitempty"`
	AliasesIDs    bool           `json:"aliasesIDs,omitempty"`
	ClusterTunnel bool           `json:"clusterTunnel,omitempty"`
	Scopes        bool           `json:"scopes,omitempty"`
	Bypasses      []Bypass       `json:"bypasses,omitempty"`
	// Number and Families replace PodCIDRs in a cluster that is routed by address.
	Number          uint16   `json:"number,omitempty"`
	Families        []Family `json:"families,omitempty"`
	AcceptsNumbered bool     `json:"acceptsNumbered,omitempty"`
	PeeringPort     uint16   `json:"peeringPort,omitempty"`
	VXLANPort       uint16   `json:"vxlanPort,omitempty"`
	// PublicAddress is for peers that cannot reach Address.
	PublicAddress netip.Addr                  `json:"publicAddress,omitzero"`
	Transit       NodeTransit                 `json:"transit,omitzero"`
	Locality      Locality                    `json:"locality,omitzero"`
	ClusterLabels clusterlabels.ClusterLabels `json:"clusterLabels,omitempty"`
	Boundaries    bool                        `json:"boundaries,omitempty"`
	EncryptsPods  bool                        `json:"encryptsPods,omitempty"`
	NativeRouting bool                        `json:"nativeRouting,omitempty"`
	DeniesPods    PodDenials                  `json:"deniesPods,omitzero"`
	Uninstalled   bool                        `json:"uninstalled,omitempty"`
	OverlayIPs    []netip.Addr                `json:"overlayIPs,omitempty"`
	Version
}

// storedAddress is the value at AddressKey; its cluster is in the key.
type storedAddress struct {
	IP       netip.Addr `json:"ip"`
	Identity Number     `json:"identity"`
	Node     string     `json:"node"`
	Endpoint string     `json:"endpoint,omitempty"`
	Workload string     `json:"workload,omitempty"`
	Claimed  uint64     `json:"claimed,omitempty"`
	Version
	Forwarding Forwarding `json:"forwarding,omitzero"`
}

// storedIdentity is the value at IdentityKey and at LabelsKey.
type storedIdentity struct {
	Number Number `json:"id"`
	Labels Labels `json:"labels"`
}

// EncodeNode returns the stored form of n, for NodeKey.
func EncodeNode(n Node) []byte {
	return encode(storedNode{
		Cluster: n.Cluster, ClusterID: n.ClusterID, Name: n.Name, Address: n.Address, OtherAddress: n.OtherAddress,
		PodCIDRs: n.PodCIDRs, Instance: n.Instance, GossipKey: n.GossipKey, TunnelKeys: n.TunnelKeys, MTU: n.MTU,
		Encryption: n.Encryption, Chained: n.Chained,
		Aliased: n.Aliased, Gateways: n.Gateways, Subnets: n.Subnets, EtcdProxy: n.EtcdProxy, Version: n.Version,
		SecondaryIPs: n.SecondaryIPs, EncryptsPods: n.EncryptsPods, OverlayIPs: n.OverlayIPs, NativeRouting: n.NativeRouting,
		ChangesPaths: n.ChangesPaths, AliasesIDs: n.AliasesIDs, ClusterTunnel: n.ClusterTunnel, Scopes: n.Scopes,
		Number: n.Number, Families: n.Families, AcceptsNumbered: n.AcceptsNumbered, PeeringPort: n.PeeringPort,
		Uninstalled: n.Uninstalled, VXLANPort: n.VXLANPort, Release: n.Release, Bypasses: n.Bypasses,
		PublicAddress: n.PublicAddress, Transit: n.Transit, Locality: n.Locality,
		ClusterLabels: n.ClusterLabels, Boundaries: n.Boundaries, DeniesPods: n.DeniesPods,
	})
}

// DecodeNode decodes the node stored under key. It verifies that the entry is
// complete, within limits and consistent with its key. Use Channel to check
// that the source is authorized to publish it. Errors are suitable for showing
// to users.
//
// A node that is not numbered has 1 to 16 disjoint pod CIDRs, although agents write at most
// one per family. The first has at least 8 addresses. A node's MTU, if set, is 576 to 65535,
// its instance has 1 to 64 letters, digits and "-_.+", and its tunnel keys differ in slot,
// port and key.
func DecodeNode(key string, value []byte) (Node, error) {
	n, err := decodeNode(key, value)
	if err != nil {
		return Node{}, fmt.Errorf("node entry %s: %w", entryName(key, "nodes/"), err)
	}
	return n, nil
}

func decodeNode(key string, value []byte) (Node, error) {
	parts, err := splitKey(key, kvstore.Prefix+"nodes/", 2)
	if err != nil {
		return Node{}, err
	}
	var s storedNode
	if err := codec.Unmarshal(value, &s); err != nil {
		return Node{}, err
	}
	n := Node{
		Cluster: s.Cluster, ClusterID: s.ClusterID, Name: s.Name, Address: s.Address, OtherAddress: s.OtherAddress,
		PodCIDRs: s.PodCIDRs, Instance: s.Instance, GossipKey: s.GossipKey, TunnelKeys: s.TunnelKeys, MTU: s.MTU,
		Encryption: s.Encryption, Chained: s.Chained,
		Aliased: s.Aliased, Gateways: s.Gateways, Subnets: s.Subnets, EtcdProxy: s.EtcdProxy, Version: s.Version,
		SecondaryIPs: append([]netip.Addr(nil), s.SecondaryIPs[:min(len(s.SecondaryIPs), MaxSecondaryIPs)]...),
		OverlayIPs:   append([]netip.Addr(nil), s.OverlayIPs[:min(len(s.OverlayIPs), MaxOverlayIPs)]...),
		EncryptsPods: s.EncryptsPods, NativeRouting: s.NativeRouting,
		ChangesPaths: s.ChangesPaths, AliasesIDs: s.AliasesIDs, ClusterTunnel: s.ClusterTunnel, Scopes: s.Scopes,
		Number: s.Number, Families: s.Families, AcceptsNumbered: s.AcceptsNumbered, PeeringPort: s.PeeringPort,
		Uninstalled: s.Uninstalled, VXLANPort: s.VXLANPort, Release: s.Release, Bypasses: s.Bypasses,
		PublicAddress: s.PublicAddress, Transit: s.Transit, Locality: s.Locality.Sanitized(),
		ClusterLabels: s.ClusterLabels.Sanitized(), Boundaries: s.Boundaries, DeniesPods: s.DeniesPods,
	}
	if err := checkNode(n); err != nil {
		return Node{}, err
	}
	if len(n.GossipKey) == 0 {
		n.GossipKey = nil // treat empty as omitted
	}
	if len(n.Transit.Key) == 0 {
		n.Transit.Key = nil
	}
	if len(n.TunnelKeys) == 0 {
		n.TunnelKeys = nil
	}
	if len(n.Aliased) == 0 {
		n.Aliased = nil
	}
	if n.Numbered() {
		n.PodCIDRs = nil
	} else {
		n.Families = nil
	}
	if len(n.Bypasses) == 0 {
		n.Bypasses = nil
	}
	if len(n.Subnets) == 0 {
		n.Subnets = nil
	}
	if n.Cluster != parts[0] || n.Name != parts[1] {
		return Node{}, fmt.Errorf("the value is for node %s/%s, but the key is for node %s/%s",
			n.Cluster, n.Name, parts[0], parts[1])
	}
	return n, nil
}

// CheckOtherAddress verifies that a node's second address is valid and in a
// different address family from its first.
func CheckOtherAddress(other, address netip.Addr) error {
	if err := validate.Address(other); err != nil {
		return err
	}
	if other.Is4() == address.Is4() {
		return fmt.Errorf("other address %s is in the same family as %s", other, address)
	}
	return nil
}

func checkNode(n Node) error {
	if err := validate.Name("cluster", n.Cluster); err != nil {
		return err
	}
	if err := validate.Name("node", n.Name); err != nil {
		return err
	}
	if n.Release != "" {
		if err := checkPlain("release", n.Release); err != nil {
			return err
		}
	}
	if n.ClusterID == 0 {
		return errors.New("cluster ID is missing")
	}
	if err := validate.Address(n.Address); err != nil {
		return err
	}
	if n.OtherAddress.IsValid() {
		if err := CheckOtherAddress(n.OtherAddress, n.Address); err != nil {
			return err
		}
	}
	if n.PublicAddress.IsValid() {
		if err := CheckPublicAddress(n.PublicAddress, n.Address); err != nil {
			return err
		}
	}
	if err := checkNodeCIDRs(n); err != nil {
		return err
	}
	if err := checkPlain("instance", n.Instance); err != nil {
		return err
	}
	if n.Encryption != "" {
		if _, err := ParseEncryption(string(n.Encryption)); err != nil {
			return err
		}
	}
	if len(n.GossipKey) != 0 && len(n.GossipKey) != ed25519.PublicKeySize {
		return fmt.Errorf("gossip key of %d bytes; an Ed25519 public key has %d",
			len(n.GossipKey), ed25519.PublicKeySize)
	}
	if size := len(n.Transit.Key); size != 0 && size != transitKeySize {
		return fmt.Errorf("transit key of %d bytes; an X25519 public key has %d", size, transitKeySize)
	}
	if err := checkTunnelKeys(n.TunnelKeys); err != nil {
		return err
	}
	if n.MTU != 0 && (n.MTU < MinNodeMTU || n.MTU > MaxNodeMTU) {
		return fmt.Errorf("MTU %d is not between %d and %d", n.MTU, MinNodeMTU, MaxNodeMTU)
	}
	if len(n.Aliased) > math.MaxUint8 {
		return fmt.Errorf("it has aliases for %d clusters, which exceeds the limit", len(n.Aliased))
	}
	if len(n.Subnets) > MaxSubnets {
		return fmt.Errorf("it lists %d subnets; the limit is %d", len(n.Subnets), MaxSubnets)
	}
	return n.Version.check()
}

func checkNodeCIDRs(n Node) error {
	if n.Numbered() {
		return checkNumbered(n)
	}
	if err := checkPodCIDRs(n.PodCIDRs); err != nil {
		return err
	}
	// The first addresses of the CIDR are reserved for the node.
	if p := n.PodCIDRs[0]; p.Addr().BitLen()-p.Bits() < 3 {
		return fmt.Errorf("pod CIDR %s is too small: a node's first CIDR needs at least 8 addresses", p)
	}
	if containsAddr(n.PodCIDRs, n.Address) {
		return fmt.Errorf("address %s is inside the node's own pod CIDRs", n.Address)
	}
	return nil
}

// check rejects a version without an incarnation, which no agent writes.
func (v Version) check() error {
	if v.Incarnation == 0 {
		return errors.New("incarnation is missing")
	}
	return nil
}

// EncodeAddress returns the stored form of a, which must be a single address,
// for AddressKey.
func EncodeAddress(a Address) []byte {
	return encode(storedAddress{
		IP: a.Prefix.Addr(), Identity: a.Identity, Node: a.Node, Endpoint: a.Endpoint, Workload: a.Workload,
		Claimed: a.Claimed, Version: a.Version, Forwarding: a.Forwarding,
	})
}

// DecodeAddress decodes and validates the address stored under key, like DecodeNode. The
// cluster name comes from the key and the cluster ID from the identity. NodeAddress is left
// unset, to be filled in from the nodes table. A reserved identity is rejected, whereas a
// malformed workload is only ignored.
func DecodeAddress(key string, value []byte) (Address, error) {
	a, err := decodeAddress(key, value)
	if err != nil {
		return Address{}, fmt.Errorf("address entry %s: %w", entryName(key, "addresses/"), err)
	}
	return a, nil
}

func decodeAddress(key string, value []byte) (Address, error) {
	parts, err := splitKey(key, kvstore.Prefix+"addresses/", 2)
	if err != nil {
		return Address{}, err
	}
	if err := validate.Name("cluster", parts[0]); err != nil {
		return Address{}, err
	}
	s, err := unmarshalAddress(value)
	if err != nil {
		return Address{}, err
	}
	if err := checkAddress(s); err != nil {
		return Address{}, err
	}
	if s.IP.String() != parts[1] {
		return Address{}, fmt.Errorf("the value is for address %s, but the key is for %s", s.IP, quote(parts[1]))
	}
	if s.Workload != "" && !validWorkload(s.Workload) {
		s.Workload = "" // display only, so an invalid value must not cost the pod its route
	}
	return Address{
		Cluster: parts[0], ClusterID: s.Identity.Cluster(), Prefix: netip.PrefixFrom(s.IP, s.IP.BitLen()),
		Identity: s.Identity, Node: s.Node, Endpoint: s.Endpoint, Workload: s.Workload, Claimed: s.Claimed,
		Version: s.Version, Forwarding: s.Forwarding,
	}, nil
}

func checkAddress(s storedAddress) error {
	if err := validate.Address(s.IP); err != nil {
		return err
	}
	if err := checkNumber(s.Identity); err != nil {
		return err
	}
	if err := validate.Name("node", s.Node); err != nil {
		return err
	}
	if s.Endpoint != "" {
		if err := validate.Endpoint(s.Endpoint); err != nil {
			return err
		}
	}
	return s.Version.check()
}

// validWorkload reports whether text is an alphanumeric kind, a slash and a DNS
// subdomain.
func validWorkload(text string) bool {
	kind, _, _ := strings.Cut(text, "/")
	return validate.Endpoint(strings.ToLower(kind)+text[len(kind):]) == nil &&
		!strings.ContainsFunc(kind, func(r rune) bool { return r > 'z' })
}

func checkNumber(n Number) error {
	if !n.Valid() {
		return fmt.Errorf("identity %d is outside the allocatable range (24 bits: cluster 1 to 255, then %d to %d)",
			uint32(n), MinLocal, MaxLocal)
	}
	return nil
}

// EncodeIdentity returns the stored form of i, for IdentityKey and LabelsKey.
func EncodeIdentity(i Identity) []byte {
	return encode(storedIdentity{Number: i.Number, Labels: i.Labels})
}

// DecodeIdentity decodes and validates the identity stored under an
// IdentityKey, like DecodeNode. The cluster name comes from the key.
func DecodeIdentity(key string, value []byte) (Identity, error) {
	i, err := decodeIdentity(key, value)
	if err == nil && key != IdentityKey(i.Cluster, i.Number) {
		err = fmt.Errorf("the value is for identity %d, which does not match the key", uint32(i.Number))
	}
	if err != nil {
		return Identity{}, fmt.Errorf("identity entry %s: %w", entryName(key, "identities/"), err)
	}
	return i, nil
}

// decodeLabels decodes the identity stored under a LabelsKey. It does not check
// that the key is the hash of the labels: the Allocator detects hash
// collisions.
func decodeLabels(key string, value []byte) (Identity, error) {
	i, err := decodeIdentity(key, value)
	if err != nil {
		return Identity{}, fmt.Errorf("labels entry %s: %w", entryName(key, "identities/"), err)
	}
	return i, nil
}

func decodeIdentity(key string, value []byte) (Identity, error) {
	parts, err := splitKey(key, kvstore.Prefix+"identities/", 3)
	if err != nil {
		return Identity{}, err
	}
	if err := validate.Name("cluster", parts[0]); err != nil {
		return Identity{}, err
	}
	s, err := unmarshalIdentity(value)
	if err != nil {
		return Identity{}, err
	}
	if err := checkNumber(s.Number); err != nil {
		return Identity{}, err
	}
	if err := CheckLabels(s.Labels); err != nil {
		return Identity{}, err
	}
	return Identity{Cluster: parts[0], Number: s.Number, Labels: s.Labels}, nil
}

// entryName returns the part of a key that identifies the entry within its
// kind, for error messages.
func entryName(key, kind string) string {
	rest, found := strings.CutPrefix(key, kvstore.Prefix+kind)
	if !found || len(rest) > 200 {
		return quote(key)
	}
	if _, name, ok := strings.Cut(rest, "/"); ok && kind == "addresses/" {
		return name // the channel identifies the cluster
	}
	return rest
}

// encode marshals a row of strings, numbers and addresses, which cannot fail.
func encode(row any) []byte {
	value, err := json.Marshal(row)
	if err != nil {
		panic(fmt.Sprintf("identity: %T does not marshal: %v", row, err))
	}
	return value
}
