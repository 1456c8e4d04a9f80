package svid

import (
	"crypto"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"

	"causeway/identity"
)

// Limits of an encoded bundle.
const (
	maxBundleBytes = 64 << 10
	maxRoots       = 32
	maxBundleKeys  = 32
)

// TrustDomain returns the default trust domain of a cluster in a mesh.
func TrustDomain(cluster, mesh string) string { return cluster + "." + mesh }

// BundleKey returns the etcd key from which peers read a cluster's bundle.
func BundleKey(cluster string) string { return identity.IdentitiesPrefix(cluster) + "trust-bundle" }

// Bundle holds the authorities that verify one trust domain's SVIDs.
type Bundle struct {
	Domain string
	Roots  []*x509.Certificate
	// JWTKeys verify JWT-SVIDs, by key ID. Copies share the map: do not modify it.
	JWTKeys map[string]crypto.PublicKey
	// Sequence grows with each change. It is 0 if unknown.
	Sequence uint64
}

type bundleJSON struct {
	TrustDomain string   `json:"trustDomain"`
	Roots       [][]byte `json:"roots"`
	// JWTKeys are in PKIX DER.
	JWTKeys  map[string][]byte `json:"jwtKeys,omitempty"`
	Sequence uint64            `json:"sequence,omitempty"`
}

// Encode returns the bundle as it is stored.
func (b Bundle) Encode() []byte {
	out := bundleJSON{TrustDomain: b.Domain, JWTKeys: map[string][]byte{}, Sequence: b.Sequence}
	for id, key := range b.JWTKeys {
		out.JWTKeys[id], _ = x509.MarshalPKIXPublicKey(key) // DecodeBundle rejects an empty key.
	}
	for _, root := range b.Roots {
		out.Roots = append(out.Roots, root.Raw)
	}
	data, _ := json.Marshal(out) // It has only strings and bytes.
	return data
}

// DecodeBundle parses a bundle, and rejects one for another trust domain.
func DecodeBundle(domain string, data []byte) (Bundle, error) {
	if len(data) > maxBundleBytes {
		return Bundle{}, fmt.Errorf("it has %d bytes; the limit is %d", len(data), maxBundleBytes)
	}
	var in bundleJSON
	switch err := json.Unmarshal(data, &in); {
	case err != nil:
		return Bundle{}, err
	case in.TrustDomain != domain:
		return Bundle{}, fmt.Errorf("it is for trust domain %.64q, not %s", in.TrustDomain, domain)
	case len(in.Roots) == 0 || len(in.Roots) > maxRoots:
		return Bundle{}, fmt.Errorf("it has %d roots; want 1 to %d", len(in.Roots), maxRoots)
	case len(in.JWTKeys) > maxBundleKeys:
		return Bundle{}, fmt.Errorf("it has %d JWT keys; the limit is %d", len(in.JWTKeys), maxBundleKeys)
	}
	b := Bundle{Domain: domain, JWTKeys: map[string]crypto.PublicKey{}, Sequence: in.Sequence}
	for id, der := range in.JWTKeys {
		key, err := x509.ParsePKIXPublicKey(der)
		if err != nil || id == "" {
			return Bundle{}, fmt.Errorf("JWT key %.64q is invalid", id)
		}
		b.JWTKeys[id] = key
	}
	for i, der := range in.Roots {
		root, err := x509.ParseCertificate(der)
		if err == nil && !root.IsCA {
			err = errors.New("not a CA certificate")
		}
		if err != nil {
			return Bundle{}, fmt.Errorf("root %d: %.200s", i+1, err.Error())
		}
		b.Roots = append(b.Roots, root)
	}
	return b, nil
}

// DecodeStoredBundle is DecodeBundle for whichever trust domain the data names.
// That name is not evidence of anything if the data comes from a peer.
func DecodeStoredBundle(data []byte) (Bundle, error) {
	var in struct {
		TrustDomain string `json:"trustDomain"`
	}
	if err := json.Unmarshal(data, &in); err != nil {
		return Bundle{}, err
	}
	if err := CheckTrustDomain(in.TrustDomain); err != nil {
		return Bundle{}, err
	}
	return DecodeBundle(in.TrustDomain, data)
}

// Equal reports whether two bundles have the same domain and authorities.
func (b Bundle) Equal(other Bundle) bool {
	return b.Domain == other.Domain && slices.EqualFunc(b.Roots, other.Roots, (*x509.Certificate).Equal) &&
		maps.EqualFunc(b.JWTKeys, other.JWTKeys, sameKey)
}

// Verify checks a chain as a workload would, and returns its SPIFFE ID.
func (b Bundle) Verify(chain []*x509.Certificate, options ...x509svid.VerifyOption) (string, error) {
	domain, err := spiffeid.TrustDomainFromString(b.Domain)
	if err != nil {
		return "", err
	}
	id, _, err := x509svid.Verify(chain, x509bundle.FromX509Authorities(domain, b.Roots), options...)
	return id.String(), err
}

// Concat returns certificates in the Workload API's form: concatenated DER.
func Concat(certs []*x509.Certificate) (der []byte) {
	for _, cert := range certs {
		der = append(der, cert.Raw...)
	}
	return der
}

func containsCert(certs []*x509.Certificate, cert *x509.Certificate) bool {
	return slices.ContainsFunc(certs, cert.Equal)
}
