// Package gossipkeys defines how a cluster stores its gossip keys and their expiry in
// etcd, and validates the keys that other clusters send.
package gossipkeys

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/kvstore"
)

// RingKey has a [StoredRing].
const RingKey = kvstore.PrivatePrefix + "gossip"

// MaxKeys is gossip's limit on the keyring.
const MaxKeys = 8

// StoredRing is the value of RingKey.
type StoredRing struct {
	At   uint64   `json:"at"`
	Keys [][]byte `json:"keys"` // base64
}

// Hash returns a hash that identifies a keyring's primary key without
// revealing it.
func Hash(r gossip.Ring) []byte {
	if len(r.Keys) == 0 {
		return nil
	}
	sum := sha256.Sum256(append([]byte("causeway gossip ring\n"), r.Keys[0]...))
	return sum[:]
}

// Check rejects invalid gossip keys.
func Check(keys [][]byte) error {
	if len(keys) == 0 || len(keys) > 8 {
		return fmt.Errorf("it sent %d gossip keys instead of 1 to 8", len(keys))
	}
	for _, key := range keys {
		if len(key) != 32 || bytes.Count(key, []byte{0}) == len(key) {
			return errors.New("it sent an invalid gossip key")
		}
	}
	return nil
}

// maxRingSkew is gossip's limit on how far in the future keys may be dated.
const maxRingSkew = 30 * time.Minute

func CheckTime(at uint64) error {
	if at > uint64(time.Now().Add(maxRingSkew).UnixMilli()) {
		return errors.New("the gossip keys are dated in the future: synchronize the clocks")
	}
	return nil
}
