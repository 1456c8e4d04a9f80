package tokens

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"time"

	"causeway/clustermesh/peering/records"
	"causeway/internal/codec"
	"causeway/internal/scope"
	"causeway/kvstore"
)

// KeyPrefix has the record of each token.
const KeyPrefix = kvstore.PrivatePrefix + "tokens/"

// Record is a token's stored metadata. It cannot be used in place of the token. It is
// hidden an hour after its use or expiry, and deleted when the next token is created. At
// most 256 are stored.
type Record struct {
	ID      string    `json:"id"`
	Created time.Time `json:"created"`
	Expires time.Time `json:"expires"`
	// Node is the node that created the token.
	Node string `json:"node"`
	// Secret is the SHA-256 of the token's secret.
	Secret   []byte `json:"secret"`
	Isolated bool   `json:"isolated,omitempty"`
	// Scope is the scope that the joining cluster gets in this cluster's record.
	Scope scope.Scope `json:"scope,omitzero"`
	// Widen is as in [Options].
	Widen bool `json:"widen,omitempty"`
	// For names the only cluster that may use the token. It is set on tokens
	// created for an introduction.
	For string `json:"for,omitempty"`
	// ForAuthority is the fingerprint of that cluster's CA, on tokens of a pairing.
	ForAuthority []byte `json:"forAuthority,omitempty"`
	// Hub is the only cluster through which the token may be used, if any.
	Hub    string    `json:"hub,omitempty"`
	UsedBy string    `json:"usedBy,omitempty"`
	UsedAt time.Time `json:"usedAt,omitzero"`
	// AliasPodIPs rules out real IPs for the joining cluster.
	AliasPodIPs bool `json:"aliasPodIPs,omitempty"`
}

// RecordOf returns the stored record for a token.
func RecordOf(t Token) Record {
	sum := sha256.Sum256(t.Secret)
	return Record{ID: t.ID, Expires: t.Expires, Secret: sum[:], Hub: t.Hub}
}

func Key(id string) string { return KeyPrefix + id }

func EncodeRecord(r Record) []byte {
	r.Created, r.Expires, r.UsedAt = r.Created.UTC(), r.Expires.UTC(), r.UsedAt.UTC()
	return records.Encode(storeToken(r))
}

func DecodeRecord(key string, value []byte) (Record, error) {
	var stored storedToken
	err := codec.Unmarshal(value, &stored)
	r := stored.record()
	switch {
	case err != nil:
	case key != Key(r.ID) || checkID(r.ID) != nil:
		err = errors.New("the value's token does not match the key")
	case len(r.Secret) != sha256.Size:
		err = errors.New("the secret's hash is not SHA-256")
	}
	if err != nil {
		return Record{}, fmt.Errorf("token record %.100q: %w", strings.TrimPrefix(key, KeyPrefix), err)
	}
	return r, nil
}

// storedToken is the stored form of a TokenRecord. A token with a scope has its
// hash in ScopedSecret, so that it is invalid without its scope.
type storedToken struct {
	Record
	ScopedSecret []byte `json:"scopedSecret,omitempty"`
	// Introduce is the opposite of Isolated, which earlier releases left unset by default.
	Introduce bool `json:"introduce,omitempty"`
}

func (s storedToken) record() Record {
	if s.Scope.Limited() {
		s.Secret = s.ScopedSecret
	}

	// Nobody has consented to introductions with an open token of an earlier release,
	// unless it is itself for a cluster that a peer introduces.
	if !s.Introduce && s.UsedBy == "" && s.For == "" {
		s.Isolated = true
	}
	return s.Record
}

func storeToken(r Record) storedToken {
	s := storedToken{Record: r, Introduce: !r.Isolated}
	if r.Scope.Limited() {
		s.ScopedSecret = r.Secret
		s.Secret = nil
	}
	return s
}
