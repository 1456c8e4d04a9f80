package filter

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"errors"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"causeway/lb/routing"
)

// trust is a prepared ClientCertificate filter.
type trust struct {
	*routing.ClientCertificate
	// key is the same for equal filters, such as those of a host's rules.
	key     [sha256.Size]byte
	roots   *x509.CertPool
	crls    []revocationList
	subject *regexp.Regexp
	// err makes the filter reject every client.
	err error
}

func newTrust(c *routing.ClientCertificate) *trust {
	encoded, _ := json.Marshal(c) // It has only strings, numbers and booleans.
	t := &trust{ClientCertificate: c, key: sha256.Sum256(encoded), roots: poolOf(c.CAs)}
	if c.CRL != "" {
		t.crls, t.err = parseCRLs(c.CRL)
	}
	if c.Subject != "" && t.err == nil {
		t.subject, t.err = regexp.Compile(c.Subject)
	}
	return t
}

type certificateResult uint8

const (
	certificateInvalid certificateResult = iota
	certificateMissing
	certificateOfOther // valid, but not for an admitted name

	certificateVerified
	certificateUnverified // admitted by AnyIssuer
	certificateAbsent     // admitted by Optional
)

func (r certificateResult) admits() bool { return r >= certificateVerified }

// recheckInterval is how long a result holds if nothing in it expires sooner. A
// certificate may also become valid.
const recheckInterval = time.Minute

// check verifies the chain that a client has sent, which may be empty, and returns
// until when the result holds.
func (t *trust) check(
	chain []*x509.Certificate, now time.Time,
) (result certificateResult, until time.Time) {
	until = now.Add(recheckInterval)
	switch {
	case t.err != nil:
		return certificateInvalid, until
	case len(chain) > 0:
	case !t.Optional && !t.AnyIssuer:
		return certificateMissing, until
	case t.Nginx && t.subject != nil && !t.subject.MatchString(""):
		return certificateOfOther, until // ingress-nginx also tests an empty DN.
	default:
		return certificateAbsent, until
	}
	leaf := chain[0]
	paths, err := verifiedChains(chain, t.roots, x509.ExtKeyUsageClientAuth, now)
	if _, unknown := errors.AsType[x509.UnknownAuthorityError](err); unknown && t.AnyIssuer {
		result, until = certificateUnverified, earlier(until, leaf.NotAfter)
	} else if expiry, ok := t.validUntil(paths, now); ok {
		result, until = certificateVerified, earlier(until, expiry)
	} else {
		return certificateInvalid, until
	}

	if !t.names(leaf) {
		return certificateOfOther, until
	}
	return result, until
}

// validUntil reports whether any of the paths from a certificate to a CA is
// acceptable, and when the first thing in it expires. A revocation on any path
// counts, because one path ends at an intermediate if that is among the CAs.
func (t *trust) validUntil(paths [][]*x509.Certificate, now time.Time) (until time.Time, ok bool) {
	for _, path := range paths {
		expiry := path[0].NotAfter
		usable := t.Depth == nil || len(path)-2 <= *t.Depth
		for i, issuer := range path[1:] {
			expiry = earlier(expiry, issuer.NotAfter)
			switch status, next := statusIn(t.crls, path[i], issuer, now); status {
			case revoked:
				return time.Time{}, false
			case notRevoked:
				expiry = earlier(expiry, next)
			case unusableCRL:
				usable = false
			case noCRL:
				usable = usable && !(t.Nginx && t.CRL != "") // nginx needs one for each CA.
			}
		}

		if usable && !ok {
			until = expiry
			ok = true
		}
	}
	return until, ok
}

// names reports whether a certificate has the required subject and one of the SANs.
func (t *trust) names(c *x509.Certificate) bool {
	if t.subject != nil && !t.subject.MatchString(distinguishedName(c.RawSubject)) {
		return false
	}
	return len(t.SANs) == 0 || slices.ContainsFunc(t.SANs, func(want string) bool {
		return slices.ContainsFunc(c.DNSNames, func(name string) bool { return strings.EqualFold(name, want) }) ||
			slices.ContainsFunc(c.URIs, func(u *url.URL) bool { return u.String() == want })
	})
}

// earlier returns the earlier time. A zero b stands for never.
func earlier(a, b time.Time) time.Time {
	if !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

// verifiedChains returns the paths from a chain's first certificate to the roots.
func verifiedChains(
	chain []*x509.Certificate, roots *x509.CertPool, usage x509.ExtKeyUsage, now time.Time,
) ([][]*x509.Certificate, error) {
	options := x509.VerifyOptions{
		Roots: roots, Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{usage},
		CurrentTime: now,
	}
	for _, c := range chain[1:] {
		options.Intermediates.AddCert(c)
	}
	return chain[0].Verify(options)
}
