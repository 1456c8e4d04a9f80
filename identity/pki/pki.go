// Package pki issues and validates a cluster's certificates. It manages the CA
// (authority.go), CSRs (request.go), PEM bundles (pem.go) and certificate files
// (files.go, ensure.go, previous.go).
//
// Each cluster has its own CA. A client certificate's common name is its user
// in the cluster's etcd. All generated keys are ECDSA P-256, and errors never
// contain private keys.
package pki

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"
)

// User names in a cluster's etcd. [PeerUser] generates the names for peers.
const (
	// UserRoot is used only for etcd administration, such as managing users and
	// roles. Its certificates are never persisted.
	UserRoot = "root"
	// UserAgent is the user of the cluster's own agents. It can read and write
	// Causeway's keys.
	UserAgent = "agent"
	// UserXDS identifies xDS clients. It is not an etcd user, and its
	// certificate grants no other access.
	UserXDS = "xds-client"
	// UserHubble identifies clients of Hubble's API, and likewise has no other
	// access.
	UserHubble = "hubble-client"
	// UserUI identifies the shared web UI, which only reads from agents.
	UserUI = "ui-client"
)

// Certificate lifetimes. A certificate is renewed when a third of its lifetime
// remains.
const (
	AuthorityValidity = 10 * 365 * 24 * time.Hour
	LeafValidity      = 90 * 24 * time.Hour
)

// backdate is how far NotBefore is set in the past, to allow for clock skew.
const backdate = time.Hour

// Types of PEM blocks.
const (
	pemCert    = "CERTIFICATE"
	pemKey     = "PRIVATE KEY"
	pemRequest = "CERTIFICATE REQUEST"
)

// maxPEM limits PEM input, in bytes. The largest real inputs, RSA keys and
// chains, are about 10 KB.
const maxPEM = 64 << 10

// Fingerprint is the SHA-256 of a certificate's DER form.
type Fingerprint [sha256.Size]byte

func (f Fingerprint) String() string { return hex.EncodeToString(f[:]) }

// FingerprintOf returns a certificate's fingerprint.
func FingerprintOf(cert *x509.Certificate) Fingerprint { return sha256.Sum256(cert.Raw) }

// Pair is a certificate with its private key, as PEM.
type Pair struct {
	Cert, Key []byte
}

// TLS converts the pair to a tls.Certificate.
func (p Pair) TLS() (tls.Certificate, error) {
	pair, err := tls.X509KeyPair(p.Cert, p.Key)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("pki: certificate and key: %w", err)
	}
	return pair, nil
}

// ParseCert parses the first certificate in PEM data.
func ParseCert(cert []byte) (*x509.Certificate, error) {
	der, err := block(cert, "certificate", pemCert)
	if err != nil {
		return nil, err
	}
	parsed, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("pki: certificate: %w", err)
	}
	return parsed, nil
}

// Due reports whether a certificate should be renewed: it has less than a third of
// its lifetime left, or is not valid yet because its issuer's clock was ahead.
func Due(cert *x509.Certificate, now time.Time) bool {
	return now.Before(cert.NotBefore) || cert.NotAfter.Sub(now) < cert.NotAfter.Sub(cert.NotBefore)/3
}

// block returns the DER of the first PEM block that has one of the types. Its
// errors never include the input.
func block(text []byte, what string, types ...string) ([]byte, error) {
	if len(text) > maxPEM {
		return nil, fmt.Errorf("pki: %s: %d bytes is too large: want at most %d", what, len(text), maxPEM)
	}
	for found := range Blocks(text) {
		if slices.Contains(types, found.Type) {
			return found.Bytes, nil
		}
	}
	return nil, errors.New("pki: " + what + ": no PEM block of type " + types[0])
}
