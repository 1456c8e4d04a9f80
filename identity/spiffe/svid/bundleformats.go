package svid

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"errors"
	"fmt"

	"github.com/spiffe/go-spiffe/v2/bundle/spiffebundle"
	"github.com/spiffe/go-spiffe/v2/spiffeid"

	"causeway/identity/pki"
)

// MaxDocumentBytes limits a bundle in PEM or in SPIFFE's format.
const MaxDocumentBytes = 256 << 10

// PEM returns the bundle's roots.
func (b Bundle) PEM() (text []byte) {
	for _, root := range b.Roots {
		text = append(text, pki.EncodeCert(root)...)
	}
	return text
}

// SPIFFE converts the bundle to go-spiffe's type.
func (b Bundle) SPIFFE() (*spiffebundle.Bundle, error) {
	domain, err := spiffeid.TrustDomainFromString(b.Domain)
	if err != nil {
		return nil, err
	}
	out := spiffebundle.FromX509Authorities(domain, b.Roots)
	out.SetJWTAuthorities(b.JWTKeys)
	if b.Sequence != 0 {
		out.SetSequenceNumber(b.Sequence)
	}
	return out, nil
}

// Document returns the bundle in SPIFFE's format, which is a JWKS.
func (b Bundle) Document() ([]byte, error) {
	out, err := b.SPIFFE()
	if err != nil {
		return nil, err
	}
	return out.Marshal()
}

// FromSPIFFE converts go-spiffe's type, and applies the limits of [DecodeBundle].
func FromSPIFFE(in *spiffebundle.Bundle) (Bundle, error) {
	b := Bundle{Domain: in.TrustDomain().Name(), Roots: in.X509Authorities(), JWTKeys: in.JWTAuthorities()}
	b.Sequence, _ = in.SequenceNumber()
	for id, key := range b.JWTKeys {
		if _, err := x509.MarshalPKIXPublicKey(key); err != nil {
			return Bundle{}, fmt.Errorf("JWT key %.64q is not a public key", id)
		}
	}
	return DecodeBundle(b.Domain, b.Encode())
}

// ParseDocument parses a bundle in PEM or in SPIFFE's format. Neither names its
// trust domain.
func ParseDocument(domain string, data []byte) (Bundle, error) {
	td, err := spiffeid.TrustDomainFromString(domain)
	if err != nil {
		return Bundle{}, err
	}
	if len(data) > MaxDocumentBytes {
		return Bundle{}, fmt.Errorf("it has more than %d bytes", MaxDocumentBytes)
	}
	if bytes.HasPrefix(bytes.TrimSpace(data), []byte("{")) {
		parsed, err := spiffebundle.Parse(td, data)
		if err != nil {
			return Bundle{}, fmt.Errorf("%.200s", err.Error())
		}
		return FromSPIFFE(parsed)
	}
	parsed := spiffebundle.New(td)
	for block := range pki.Blocks(data) {
		root, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return Bundle{}, fmt.Errorf("its PEM block %.32q is not a valid certificate", block.Type)
		}
		parsed.AddX509Authority(root)
	}
	if parsed.Empty() {
		return Bundle{}, errors.New("it is neither PEM nor a SPIFFE bundle")
	}
	return FromSPIFFE(parsed)
}

func sameKey(a, b crypto.PublicKey) bool {
	key, ok := a.(interface{ Equal(crypto.PublicKey) bool })
	return ok && key.Equal(b)
}
