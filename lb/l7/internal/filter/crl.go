package filter

//lint:file-ignore SA1019 ParseRevocationList rejects version 1, which OpenSSL writes without a crlnumber.

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
	"time"

	"causeway/identity/pki"
)

// revocationList is a parsed CRL, whose signature is yet to be checked.
type revocationList struct {
	issuer  string
	serials map[string]struct{}
	// next is when it expires, or zero.
	next     time.Time
	signedBy func(*x509.Certificate) bool
}

func parseCRLs(text string) (all []revocationList, err error) {
	for block := range pki.Blocks([]byte(text)) {
		if block.Type != "X509 CRL" {
			continue
		}
		parsed, err := x509.ParseDERCRL(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("parse the CRL: %w", err)
		}
		content := &parsed.TBSCertList
		l := revocationList{
			issuer: content.Issuer.String(), serials: map[string]struct{}{},
			next: content.NextUpdate,
		}
		for _, entry := range content.RevokedCertificates {
			l.serials[entry.SerialNumber.String()] = struct{}{}
		}
		content.RevokedCertificates = nil // The signature covers content.Raw.
		l.signedBy = func(ca *x509.Certificate) bool { return ca.CheckCRLSignature(parsed) == nil }
		all = append(all, l)
	}

	if all == nil {
		return nil, errors.New(`the CRL has no PEM block "X509 CRL"`)
	}
	return all, nil
}

type revocationStatus uint8

const (
	noCRL revocationStatus = iota
	// unusableCRL means that all of the issuer's have expired or are not signed by it.
	unusableCRL
	notRevoked
	revoked
)

// statusIn looks a certificate up in its issuer's CRLs. With notRevoked it also
// returns when the CRL expires.
func statusIn(
	crls []revocationList, c, issuer *x509.Certificate, now time.Time,
) (status revocationStatus, next time.Time) {
	var name pkix.RDNSequence
	if len(crls) == 0 {
		return noCRL, next
	} else if _, err := asn1.Unmarshal(issuer.RawSubject, &name); err != nil {
		return unusableCRL, next
	}

	for _, l := range crls {
		if l.issuer != name.String() {
			continue
		}
		status = max(status, unusableCRL)
		if !l.signedBy(issuer) {
			continue
		}
		if _, listed := l.serials[c.SerialNumber.String()]; listed {
			return revoked, time.Time{}
		}
		if l.next.IsZero() || now.Before(l.next) {
			status = notRevoked
			next = l.next
		}
	}
	return status, next
}
