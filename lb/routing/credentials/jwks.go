package credentials

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/go-jose/go-jose/v4"
)

const (
	// MaxJWKS is the size limit of a key set, in bytes.
	MaxJWKS = 256 << 10
	// maxKeys and maxRSABits bound the CPU time for a token that names no key.
	maxKeys    = 64
	maxRSABits = 8192
	// minRSABits is required by RFC 7518, 3.3.
	minRSABits = 2048
)

// ParseJWKS returns the public signature keys of a key set, and whether the set
// also has a symmetric key. Other keys are skipped (RFC 7517, 5). Its error is a
// predicate: "is not ...".
func ParseJWKS(text []byte) (keys []jose.JSONWebKey, symmetric bool, err error) {
	var set struct {
		Keys []json.RawMessage `json:"keys"`
	}
	if len(text) > MaxJWKS {
		return nil, false, fmt.Errorf("has more than %d bytes", MaxJWKS)
	}
	if json.Unmarshal(text, &set) != nil || set.Keys == nil {
		return nil, false, errors.New(`is not a JSON Web Key Set, an object with the list "keys"`)
	}
	if len(set.Keys) > maxKeys {
		return nil, false, fmt.Errorf("has more than %d keys", maxKeys)
	}

	for _, raw := range set.Keys {
		var key jose.JSONWebKey
		if key.UnmarshalJSON(raw) != nil {
			continue
		}
		if _, secret := key.Key.([]byte); secret {
			symmetric = true
		} else if public := key.Public(); (key.Use == "" || key.Use == "sig") && canVerify(public.Key) {
			keys = append(keys, jose.JSONWebKey{Key: public.Key, KeyID: key.KeyID, Algorithm: key.Algorithm})
		}
	}

	if len(keys) == 0 {
		err = fmt.Errorf("has no ECDSA key, Ed25519 key or RSA key of %d to %d bits for signatures", minRSABits,
			maxRSABits)
	}
	return keys, symmetric, err
}

func canVerify(key any) bool {
	switch key := key.(type) {
	case *rsa.PublicKey:
		return minRSABits <= key.N.BitLen() && key.N.BitLen() <= maxRSABits
	case *ecdsa.PublicKey, ed25519.PublicKey:
		return true
	}
	return false
}

// PublicJWKS reduces a key set to its public keys, which anyone may see. Its
// error is a predicate, as in [ParseJWKS].
func PublicJWKS(text []byte) (string, error) {
	keys, symmetric, err := ParseJWKS(text)
	if symmetric {
		return "", errors.New("has a symmetric key, with which any node could issue tokens: use RSA, ECDSA or Ed25519")
	}
	if err != nil {
		return "", err
	}
	public, err := json.Marshal(jose.JSONWebKeySet{Keys: keys})
	if err != nil {
		return "", errors.New("has a malformed key")
	}
	return string(public), nil
}
