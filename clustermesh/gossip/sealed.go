package gossip

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
)

// Every peer has the gossip keys. An entry that a peer must not see is therefore
// encrypted again, with a secret of its cluster, and stays in the cluster pool.

// sealer seals entries with one secret.
type sealer struct {
	names []byte // the HMAC key
	aead  cipher.AEAD
}

// sealedEntry is the plaintext of a sealed delta's value.
type sealedEntry struct {
	_     struct{} `cbor:",toarray"`
	Key   string
	Value []byte
}

func mac(key []byte, text string) []byte {
	h := hmac.New(sha256.New, key)
	h.Write([]byte(text))
	return h.Sum(nil)
}

func newSealer(secret string) sealer {
	block, err := aes.NewCipher(mac([]byte(secret), "causeway gossip seal v1"))
	if err != nil {
		panic(err) // the key has a valid size
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		panic(err)
	}
	return sealer{names: mac([]byte(secret), "causeway gossip name v1"), aead: aead}
}

// keyOf returns the key under which the versions of an entry replace each other.
func (s sealer) keyOf(cluster, key string) string {
	return kindSealed + "/" + cluster + "/" + hex.EncodeToString(mac(s.names, key)[:16])
}

// seal returns an unsigned delta that contains d, whose signer must be set.
func (s sealer) seal(d Delta) Delta {
	outer := d
	outer.Key, outer.inner = s.keyOf(d.Cluster, d.Key), &d
	outer.Value = s.aead.Seal(nil, nil, encode(&sealedEntry{Key: d.Key, Value: d.Value}), []byte(outer.Key))
	return outer
}

// open sets the inner delta of a sealed one, and reports whether it could.
func (s sealer) open(d *Delta) bool {
	var e sealedEntry
	plain, err := s.aead.Open(nil, nil, d.Value, []byte(d.Key))
	if err != nil || decode(plain, &e) != nil || s.keyOf(d.Cluster, e.Key) != d.Key {
		return false
	}
	inner := *d
	inner.Key, inner.Value, inner.Signature = e.Key, e.Value, nil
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
