package expiry

import (
	"bytes"
	"crypto/x509"
	"slices"
	"time"

	"causeway/identity/pki"
	"causeway/observe/api"
)

// OfChain returns the dates of a key pair's certificate, and those of its intermediate CA if
// that expires first. What follows in a chain is left out: clients ignore an expired root or
// cross-signature there if they know another path.
func OfChain(pem []byte) []api.UsedCertificate {
	chain := parse(pem)
	if len(chain) == 0 {
		return nil
	}
	leaf := chain[0]
	all := []api.UsedCertificate{datesOf(leaf, api.RoleKeyPair)}

	issuers := slices.DeleteFunc(chain[1:], func(c *x509.Certificate) bool {
		return !bytes.Equal(c.RawSubject, leaf.RawIssuer) || bytes.Equal(c.RawSubject, c.RawIssuer)
	})
	if len(issuers) > 0 {
		if issuer := slices.MaxFunc(issuers, byExpiry); issuer.NotAfter.Before(leaf.NotAfter) {
			all = append(all, datesOf(issuer, api.RoleIssuer))
		}
	}
	return all
}

// OfBundle returns the dates of the CA that expires last. A bundle keeps its old CAs through a
// rotation, and may have the next one before that is valid.
func OfBundle(pem []byte) []api.UsedCertificate {
	bundle := parse(pem)
	if len(bundle) == 0 {
		return nil
	}

	dates := datesOf(slices.MaxFunc(bundle, byExpiry), api.RoleCAs)
	if dates.NotBefore.After(time.Now()) {
		dates.NotBefore = slices.MinFunc(bundle, byStart).NotBefore
	}
	return []api.UsedCertificate{dates}
}

func byExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

func byStart(a, b *x509.Certificate) int { return a.NotBefore.Compare(b.NotBefore) }

func datesOf(c *x509.Certificate, role api.CertificateRole) api.UsedCertificate {
	return api.UsedCertificate{Role: role, NotBefore: c.NotBefore, NotAfter: c.NotAfter}
}

// parse skips what is no certificate. The translator reports that.
func parse(pem []byte) (certs []*x509.Certificate) {
	for block := range pki.Blocks(pem) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil {
			certs = append(certs, c)
		}
	}
	return certs
}
