package gossip

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"slices"
	"strings"

	"causeway/identity"
)

// Every peer has the gossip keys. An entry that some peer must not see is therefore
// encrypted again, with a random key of its own. That key is wrapped for each cluster
// that may read the entry; see wrapkeys.go.

// A slot is a wrapped key, followed by a hint with which its reader finds it.
const (
	entryKeySize = 16
	slotSize     = entryKeySize + 2
)

// envelope is the value of a sealed delta.
type envelope struct {
	_ struct{} `cbor:",toarray"`
	// Unused is ignored. It keeps the other fields at their places in the array.
	Unused []byte
	// Slots has one slot for each reader. The first is for the signer's cluster.
	Slots []byte
	// Box is a sealedEntry, encrypted with AES-GCM.
	Box []byte
}

type sealedEntry struct {
	_                     struct{} `cbor:",toarray"`
	Key                   string
	Incarnation, Sequence uint64
	Withdrawn             bool
	Value                 []byte
}

// sealer seals a node's entries, and opens those that are sealed for its cluster.
type sealer struct {
	self identity.NodeName
	// names is the HMAC key that hides etcd keys.
	names []byte
	wraps wrapKeys
}

func mac(key, text []byte) []byte {
	h := hmac.New(sha256.New, key)
	h.Write(text)
	return h.Sum(nil)
}

func newAEAD(key []byte) cipher.AEAD {
	block, err := aes.NewCipher(key)
	if err != nil {
		panic(err) // the key has a valid size
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		panic(err)
	}
	return aead
}

func newSealer(self identity.NodeName, nodeKey ed25519.PrivateKey) *sealer {
	return &sealer{
		self: self, names: mac(nodeKey, []byte("causeway gossip name v1")),
		wraps: wrapKeys{received: map[string]map[string][][]byte{}},
	}
}

func sealedPrefix(signer identity.NodeName) string { return kindSealed + "/" + signer.String() + "/" }

// keyOf returns the key under which this node's versions of an entry replace each other.
func (s *sealer) keyOf(key string) string {
	return sealedPrefix(s.self) + hex.EncodeToString(mac(s.names, []byte(key))[:12])
}

// seal returns a delta without a version or signature that the readers can open. They
// are public keys, of which the first is this cluster's.
func (s *sealer) seal(d Delta, readers []string) Delta {
	outer := Delta{Cluster: d.Cluster, Node: d.Node, Key: s.keyOf(d.Key), inner: &d}
	key := make([]byte, entryKeySize)
	_, _ = rand.Read(key) // it never fails
	e := envelope{Box: newAEAD(key).Seal(nil, nil, encode(&sealedEntry{
		Key: d.Key, Incarnation: d.Incarnation, Sequence: d.Sequence, Withdrawn: d.Withdrawn, Value: d.Value,
	}), []byte(outer.Key))}
	digest := sha256.Sum256(e.Box)
	for _, reader := range readers {
		slot := wrapPad(s.wraps.active.wrappingKey(reader), digest)
		subtle.XORBytes(slot, slot, key)
		e.Slots = append(e.Slots, slot...)
	}
	outer.Value = encode(&e)
	outer.local = len(e.Slots) == slotSize
	return outer
}

// maxSlots is the number of readers in the largest mesh, and maxSealed the size of its
// largest envelope.
const (
	maxSlots  = 256 * maxReaderKeys
	maxSealed = maxValue + maxKey + maxSlots*slotSize + 256
)

// open sets the inner delta of a sealed one, and reports whether it could.
func (s *sealer) open(d *Delta) bool {
	var e envelope
	if !strings.HasPrefix(d.Key, sealedPrefix(d.Signer())) || len(d.Key) > maxKey || len(d.Value) > maxSealed ||
		decode(d.Value, &e) != nil || len(e.Slots)%slotSize != 0 || len(e.Slots) > maxSlots*slotSize {
		return false
	}
	digest := sha256.Sum256(e.Box)
	for _, key := range s.wraps.from(d.Cluster, d.Cluster == s.self.Cluster) {
		if e.open(d, wrapPad(key, digest)) {
			return true
		}
	}
	return false
}

// open tries the slots that have pad's hint.
func (e *envelope) open(d *Delta, pad []byte) bool {
	attempts := 0 // more than a few equal hints are no accident
	for slot := range slices.Chunk(e.Slots, slotSize) {
		if attempts == 4 || !bytes.Equal(slot[entryKeySize:], pad[entryKeySize:]) {
			continue
		}
		attempts++
		key := make([]byte, entryKeySize)
		subtle.XORBytes(key, slot[:entryKeySize], pad)
		if plain, err := newAEAD(key).Open(nil, nil, e.Box, []byte(d.Key)); err == nil {
			d.local = len(e.Slots) == slotSize
			return d.setInner(plain)
		}
	}
	return false
}

func (d *Delta) setInner(plain []byte) bool {
	var e sealedEntry
	if decode(plain, &e) != nil {
		return false
	}
	inner := Delta{
		Cluster: d.Cluster, Node: d.Node, Key: e.Key, Incarnation: e.Incarnation, Sequence: e.Sequence,
		Withdrawn: e.Withdrawn, Value: e.Value,
	}
	if !inner.isEntry() {
		return false
	}
	d.inner = &inner
	return true
}

// opened returns the entry in a sealed delta, and any other delta as it is.
func (d *Delta) opened() *Delta {
	if d.inner != nil {
		return d.inner
	}
	return d
}

// isEntry reports whether d is an etcd entry that is not sealed.
func (d *Delta) isEntry() bool {
	kind := d.kind()
	return kind == kindAddress || kind == kindClaim || kind == kindSlice
}

// messageType returns the type of the message that carries d.
func (d *Delta) messageType() byte {
	if d.kind() == kindSealed {
		return msgSealed
	}
	return msgDeltas
}
