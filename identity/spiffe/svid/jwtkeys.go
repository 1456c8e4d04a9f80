package svid

import (
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/go-jose/go-jose/v4"
)

const (
	// jwtKeyPeriod is how long a key is published before it signs, and so how long
	// it signs. Any copy of the JWKS verifies new tokens for at least this long.
	jwtKeyPeriod = 30 * 24 * time.Hour
	// jwtKeyRetention is how long a key stays published after it has been replaced.
	// It covers maxJWTTTL, and an issuer that could not read the state for hours.
	jwtKeyRetention = 24 * time.Hour
	jwtKeyBits      = 2048
)

// jwtState is the stored state of the JWT signing keys. It is kept apart from the CA's.
type jwtState struct {
	Active  *jwtKey   `json:"active,omitempty"`
	Next    *jwtKey   `json:"next,omitempty"`
	Retired []*jwtKey `json:"retired,omitempty"`
}

type jwtKey struct {
	// Key is in PKCS #8 or, once it is retired, only the public key in PKIX.
	Key []byte `json:"key"`
	// Since is when Next was first seen in the published bundle, or when a key
	// was retired.
	Since time.Time `json:"since,omitzero"`

	id      string
	private *rsa.PrivateKey
	public  *rsa.PublicKey
}

func generateJWTKey() (*jwtKey, error) {
	private, err := rsa.GenerateKey(rand.Reader, jwtKeyBits)
	if err != nil {
		return nil, err
	}
	k := &jwtKey{}
	if k.Key, err = x509.MarshalPKCS8PrivateKey(private); err != nil {
		return nil, err
	}
	return k, k.parse(x509.ParsePKCS8PrivateKey)
}

// parse sets the unexported fields. The key ID is the thumbprint of RFC 7638.
func (k *jwtKey) parse(decode func([]byte) (any, error)) error {
	if k == nil {
		return errors.New("a key is missing")
	}
	key, _ := decode(k.Key) // The error might quote the key.
	switch key := key.(type) {
	case *rsa.PrivateKey:
		k.private = key
		if key != nil {
			k.public = &key.PublicKey
		}
	case *rsa.PublicKey:
		k.public = key
	}
	if k.public == nil {
		return errors.New("a key is not a valid RSA key")
	}
	sum, err := (&jose.JSONWebKey{Key: k.public}).Thumbprint(crypto.SHA256)
	k.id = base64.RawURLEncoding.EncodeToString(sum)
	return err
}

// decodeJWTState returns the empty state for no data.
func decodeJWTState(data []byte) (s jwtState, err error) {
	if len(data) == 0 {
		return s, nil
	}
	if json.Unmarshal(data, &s) != nil {
		return s, errors.New("its state is not valid JSON")
	}
	if s.encode() == nil {
		return s, errStateTime
	}
	err = s.Active.parse(x509.ParsePKCS8PrivateKey)
	if err == nil && s.Next != nil {
		err = s.Next.parse(x509.ParsePKCS8PrivateKey)
	}
	for _, k := range s.Retired {
		if err == nil {
			err = k.parse(x509.ParsePKIXPublicKey)
		}
	}
	return s, err
}

func (s *jwtState) encode() []byte {
	data, _ := json.Marshal(s) // See errStateTime.
	return data
}

// publicKeys returns the keys that verifiers must accept, by key ID.
func (s *jwtState) publicKeys() map[string]crypto.PublicKey {
	keys := map[string]crypto.PublicKey{}
	for _, k := range append([]*jwtKey{s.Active, s.Next}, s.Retired...) {
		if k != nil {
			keys[k.id] = k.public
		}
	}
	return keys
}

// advance takes the steps that are due. published holds the keys that peers see.
func (s *jwtState) advance(now time.Time, published map[string]crypto.PublicKey) (err error) {
	for _, k := range append([]*jwtKey{s.Next}, s.Retired...) {
		if k != nil && k.Since.Sub(now) > maxSkew {
			k.Since = now
		}
	}
	s.Retired = slices.DeleteFunc(s.Retired, func(k *jwtKey) bool { return now.Sub(k.Since) > jwtKeyRetention })
	switch next := s.Next; {
	case next == nil:
	case next.Since.IsZero():
		if published[next.id] != nil {
			next.Since = now
		}
	case now.Sub(next.Since) >= jwtKeyPeriod:
		old := &jwtKey{Since: now, id: s.Active.id, public: s.Active.public}
		if old.Key, err = x509.MarshalPKIXPublicKey(old.public); err != nil {
			return err
		}
		next.Since = time.Time{}
		s.Active = next
		s.Next = nil
		s.Retired = append(s.Retired, old)
	}
	if s.Active == nil {
		s.Active, err = generateJWTKey()
	}
	if s.Next == nil && err == nil {
		s.Next, err = generateJWTKey()
	}
	return err
}
