// Package wire defines the transit protocol: keys, handshakes, frames and
// stream requests. docs/develop/peering.md#transit specifies it.
package wire

import (
	"crypto/ecdh"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
)

// KeyID tells a listener which key a dialer uses. It is sent in the clear.
type KeyID [8]byte

// Key authenticates the connections of one dialer. Both ends derive it from a
// shared secret and the dialer's name, so a handshake that is reflected to its
// sender fails.
type Key struct {
	ID     KeyID
	secret [32]byte
}

// LinkKey returns the key with which a cluster dials its peer.
func LinkKey(secret []byte, dialer string) Key { return newKey(secret, "link "+dialer) }

// GuestKey returns the key with which the bearer of a token dials its issuer.
func GuestKey(secret []byte) Key { return newKey(secret, "guest") }

// NodeKey returns the key with which a node dials a transit node of its own
// cluster. Each end passes its private and the other's public X25519 key.
func NodeKey(private, public []byte, dialer string) (Key, error) {
	own, err := ecdh.X25519().NewPrivateKey(private)
	if err != nil {
		return Key{}, fmt.Errorf("private transit key: %w", err)
	}
	other, err := ecdh.X25519().NewPublicKey(public)
	if err != nil {
		return Key{}, fmt.Errorf("public transit key: %w", err)
	}
	secret, err := own.ECDH(other)
	if err != nil {
		return Key{}, fmt.Errorf("public transit key: %w", err)
	}
	return newKey(secret, "node "+dialer), nil
}

func newKey(secret []byte, use string) Key {
	k := Key{secret: derive(secret, nil, use)}
	id := k.derive("id")
	k.ID = KeyID(id[:len(k.ID)])
	return k
}

func (k Key) derive(use string) [32]byte { return derive(k.secret[:], nil, use) }

func derive(secret, salt []byte, use string) [32]byte {
	key, err := hkdf.Key(sha256.New, secret, salt, "causeway transit 1 "+use, 32)
	if err != nil {
		panic(err) // Only an excessive length fails.
	}
	return [32]byte(key)
}

// NodeID names a node in frames. It is unique only within a cluster.
type NodeID uint64

// IDOf returns the ID of the node with the given name.
func IDOf(name string) NodeID {
	sum := sha256.Sum256([]byte(name))
	return NodeID(binary.BigEndian.Uint64(sum[:]))
}
