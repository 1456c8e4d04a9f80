package gossip

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/fxamacker/cbor/v2"

	"causeway/identity"
)

// Kinds of delta keys. A node's entries use their etcd keys without the prefix.
// The other kinds exist only in gossip.
const (
	kindAddress = "addresses" // addresses/CLUSTER/IP
	kindClaim   = "claims"    // claims/CLUSTER/NODE/IP
	kindSlice   = "slices"    // slices/CLUSTER/NAMESPACE/SERVICE/SLICE
	kindFacts   = "facts"     // facts/CLUSTER/NODE: a node's own state
	kindVerdict = "verdicts"  // verdicts/CLUSTER/NODE: a node's liveness, decided by its cluster
	kindSealed  = "sealed"    // sealed/CLUSTER/NODE/HASH: an entry that only some clusters can read
)

// Size limits of a delta, in bytes. An etcd value is at most 64 KiB.
const (
	maxKey   = 600
	maxValue = 64 << 10
)

// Delta is a signed update that writes or withdraws one entry. The newest
// version of a key wins, regardless of how it arrived. The wire format is a
// CBOR array (RFC 8949); see docs/develop/formats.md.
type Delta struct {
	_ struct{} `cbor:",toarray"`
	// Cluster and Node identify the signer.
	Cluster, Node string
	Key           string
	// Incarnation and Sequence order the updates to a key. In a liveness
	// verdict, they hold its epoch and severity.
	Incarnation, Sequence uint64
	// Withdrawn marks a deletion, which takes precedence over a write of the
	// same version.
	Withdrawn bool
	// Value is the key's current or pending etcd value, or a gossip-only record
	// in CBOR.
	Value []byte
	// Signature is the Ed25519 signature (RFC 8032) of the fields above. The
	// public key is in the node's entry in its cluster's etcd.
	Signature []byte

	// The remaining fields are not sent. inner is the entry in a sealed delta, once that
	// is opened, and local is true if no peer can open it.
	inner *Delta
	local bool
	// last is the value that this node has withdrawn, if it is known.
	last []byte
}

// Version returns the entry's version.
func (d *Delta) Version() identity.Version {
	return identity.Version{Incarnation: d.Incarnation, Sequence: d.Sequence}
}

// Signer returns the node that signed d.
func (d *Delta) Signer() identity.NodeName {
	return identity.NodeName{Cluster: d.Cluster, Node: d.Node}
}

// newer reports whether d replaces old.
func (d *Delta) newer(old *Delta) bool {
	if v, w := d.Version(), old.Version(); v != w {
		return v.Newer(w)
	}
	return d.Withdrawn && !old.Withdrawn
}

// kind and subject split the key: facts/east/node1 has kind facts and subject
// east/node1.
func (d *Delta) kind() string {
	kind, _, _ := strings.Cut(d.Key, "/")
	return kind
}

// isLiveness reports whether d is a node's facts or a verdict, which never wait for entries.
func (d *Delta) isLiveness() bool {
	kind := d.kind()
	return kind == kindFacts || kind == kindVerdict
}

func (d *Delta) subject() (identity.NodeName, bool) {
	parts := strings.Split(d.Key, "/")
	if len(parts) != 3 {
		return identity.NodeName{}, false
	}
	return identity.NodeName{Cluster: parts[1], Node: parts[2]}, true
}

// keyCluster returns the cluster in the key, or "" if it has none.
func (d *Delta) keyCluster() string {
	parts := strings.SplitN(d.Key, "/", 3)
	if len(parts) < 3 {
		return ""
	}
	return parts[1]
}

// signingContext provides domain separation for delta signatures.
const signingContext = "causeway gossip delta v1\x00"

func (d *Delta) signedBytes() []byte {
	unsigned := *d
	unsigned.Signature = nil
	return append([]byte(signingContext), encode(&unsigned)...)
}

func (d *Delta) sign(key ed25519.PrivateKey) { d.Signature = ed25519.Sign(key, d.signedBytes()) }

// ErrForged means that a message was not signed by its claimed sender.
var ErrForged = errors.New("signature does not match the node's key")

func (d *Delta) verify(key ed25519.PublicKey) error {
	if len(key) != ed25519.PublicKeySize || !ed25519.Verify(key, d.signedBytes(), d.Signature) {
		return fmt.Errorf("%s: %w %s", d.Key, ErrForged, d.Signer())
	}
	return nil
}

// authorize returns an error if the signer may not publish d. A node may publish its
// own entries, and verdicts on the nodes of its cluster.
func (d *Delta) authorize() error {
	if d.isGrants() && len(d.Value) <= maxGrants {
		return nil
	}
	if len(d.Key) > maxKey || len(d.Value) > maxValue {
		return fmt.Errorf("%.60q: too long (key %d bytes, value %d)", d.Key, len(d.Key), len(d.Value))
	}
	if d.keyCluster() != d.Cluster {
		return fmt.Errorf("%s: node %s may not publish for another cluster", d.Key, d.Signer())
	}
	switch d.kind() {
	case kindAddress:
		return nil // ownership depends on the signer's pod CIDRs; see authorizeAddress
	case kindClaim:
		if !strings.HasPrefix(d.Key, kindClaim+"/"+d.Signer().String()+"/") {
			return fmt.Errorf("%.100q: node %s may only publish its own entries", d.Key, d.Signer())
		}
		return nil
	case kindSlice:
		return d.authorizeSlice()
	case kindVerdict:
		_, ok := d.subject()
		if !ok {
			return fmt.Errorf("%.60q: does not belong to a node", d.Key)
		}
		return nil
	case kindFacts:
		if s, ok := d.subject(); !ok || s != d.Signer() {
			return fmt.Errorf("%s: node %s may only publish its own entries", d.Key, d.Signer())
		}
		return nil
	}
	return fmt.Errorf("%.60q: unknown kind, from a newer version", d.Key)
}

// authorizeAddress returns an error if d is an address outside ranges, the
// signer's pod CIDRs. It accepts all other kinds.
func (d *Delta) authorizeAddress(ranges []netip.Prefix) error {
	if d.kind() != kindAddress {
		return nil
	}
	ip, err := netip.ParseAddr(d.Key[strings.LastIndex(d.Key, "/")+1:])
	if err != nil || !slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Contains(ip) }) {
		return fmt.Errorf("%.100s: outside node %s's pod CIDRs %v", d.Key, d.Signer(), ranges)
	}
	return nil
}

// clusterOwned reports whether d is a cluster-owned slice, whose signer may differ
// between versions.
func (d *Delta) clusterOwned() bool {
	return d.kind() == kindSlice && strings.HasPrefix(d.Key[strings.LastIndex(d.Key, "/")+1:], "_")
}

func (d *Delta) authorizeSlice() error {
	if d.clusterOwned() {
		return nil // any node of its cluster may be elected to publish it
	}
	name := d.Key[strings.LastIndex(d.Key, "/")+1:]
	if node, _, _ := strings.Cut(name, "."); node != d.Node {
		return fmt.Errorf("%s: node %s may only publish its own entries", d.Key, d.Signer())
	}
	return nil
}

// Encoding is deterministic because signatures cover it. Decoding is strict and
// bounded.
var encMode, decMode = modes()

func modes() (cbor.EncMode, cbor.DecMode) {
	enc, err := cbor.CoreDetEncOptions().EncMode()
	if err != nil {
		panic(err)
	}
	dec, err := cbor.DecOptions{
		DupMapKey: cbor.DupMapKeyEnforcedAPF, IndefLength: cbor.IndefLengthForbidden, TagsMd: cbor.TagsForbidden,
		MaxArrayElements: 1 << 17, MaxMapPairs: 1 << 12, MaxNestedLevels: 8,
	}.DecMode()
	if err != nil {
		panic(err)
	}
	return enc, dec
}

// encode marshals our own types, which cannot fail.
func encode(v any) []byte {
	b, err := encMode.Marshal(v)
	if err != nil {
		panic(fmt.Sprintf("gossip: %T does not marshal: %v", v, err))
	}
	return b
}

func decode(b []byte, v any) error {
	if err := decMode.Unmarshal(b, v); err != nil {
		return fmt.Errorf("gossip message of %d bytes: %w", len(b), err)
	}
	return nil
}
