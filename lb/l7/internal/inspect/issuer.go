package inspect

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"causeway/lb/routing/proxyrecord"
	"causeway/policy/inspection"
)

const (
	// issueRate is in certificates per second. Names that are cached do not count.
	issueRate, issueBurst = 100, 500
	// cacheGeneration is how many certificates each half of the cache holds.
	cacheGeneration = 1024
)

// ErrRateLimited means that too many new names have been requested.
var ErrRateLimited = errors.New("certificate rate limit")

// issuer issues certificates from the node's CA. They last as long as the CA,
// and share one key.
type issuer struct {
	ca      *x509.Certificate
	caKey   any
	chain   [][]byte // above ca
	leafKey *ecdsa.PrivateKey
	limit   *rate.Limiter

	mu sync.Mutex
	// A name that is in use moves from previous to current.
	current, previous map[string]*tls.Certificate
}

func newIssuer(in *inspection.Issuer, limit *rate.Limiter) (*issuer, error) {
	ca, errCA := x509.ParseCertificate(in.Certificate)
	caKey, errKey := x509.ParsePKCS8PrivateKey(in.Key)
	leafKey, errLeaf := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err := errors.Join(errCA, errKey, errLeaf); err != nil {
		return nil, err
	}
	return &issuer{
		ca: ca, caKey: caKey, chain: in.Chain, leafKey: leafKey, limit: limit,
		current: map[string]*tls.Certificate{},
	}, nil
}

func (i *issuer) is(in *inspection.Issuer) bool {
	return i != nil && bytes.Equal(i.ca.Raw, in.Certificate) && slices.EqualFunc(i.chain, in.Chain, bytes.Equal)
}

// check returns an error if no certificate can be issued for name. i may be nil.
func (i *issuer) check(name string) error {
	switch {
	case i == nil:
		return fmt.Errorf("%w: the node's inspection CA has not arrived", ErrUnavailable)
	case time.Now().After(i.ca.NotAfter):
		return fmt.Errorf("%w: the node's inspection CA has %s", ErrUnavailable, proxyrecord.Expired)
	case name == "":
		return fmt.Errorf("%w: the client has sent no SNI, so no certificate can be issued",
			ErrUnavailable)
	case !isHostname(name) || !inspection.Permits(i.ca, name):
		return fmt.Errorf("%w: the node's inspection CA does not cover this name", ErrUnavailable)
	}
	return nil
}

// isHostname keeps a client from obtaining a wildcard certificate through its SNI.
func isHostname(name string) bool {
	return name != "" && len(name) <= 253 && strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789-_.") == ""
}

func (i *issuer) certificate(name string) (leaf *tls.Certificate, err error) {
	if err := i.check(name); err != nil {
		return nil, err
	}

	i.mu.Lock()
	defer i.mu.Unlock()

	leaf = i.current[name]
	if leaf != nil {
		return leaf, nil
	}

	leaf = i.previous[name]
	if leaf == nil {
		if leaf, err = i.issue(name); err != nil {
			return nil, err
		}
	}
	if len(i.current) == cacheGeneration {
		i.current, i.previous = map[string]*tls.Certificate{}, i.current
	}
	i.current[name] = leaf
	return leaf, nil
}

func (i *issuer) issue(name string) (*tls.Certificate, error) {
	if !i.limit.Allow() {
		return nil, ErrRateLimited
	}
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		Subject:   pkix.Name{Organization: []string{"Causeway TLS inspection"}},
		DNSNames:  []string{name},
		NotBefore: i.ca.NotBefore, NotAfter: i.ca.NotAfter, BasicConstraintsValid: true,
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}, i.ca, i.leafKey.Public(), i.caKey)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	return &tls.Certificate{Certificate: append([][]byte{der, i.ca.Raw}, i.chain...), PrivateKey: i.leafKey}, nil
}
