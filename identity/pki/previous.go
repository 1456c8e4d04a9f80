package pki

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"slices"
	"time"

	"causeway/internal/atomicfile"
)

// A certificate that is issued while the clocks are ahead becomes invalid when they
// are corrected. If renewing it requires a valid certificate, its holder would be
// locked out. Such a holder therefore keeps the previous certificate.

// previousSuffix is added to a key file's name for the file that holds the previous
// certificate and key.
const previousSuffix = ".previous"

// settleTime is how old a certificate must be to become the fallback. Otherwise a
// second renewal under the same wrong clock would discard the last good one.
const settleTime = 24 * time.Hour

// ValidAt reports whether now is within a certificate's validity period.
func ValidAt(cert *x509.Certificate, now time.Time) bool {
	return !now.Before(cert.NotBefore) && !now.After(cert.NotAfter)
}

// ReplacesPrevious reports whether the certificate that is being renewed is a better
// fallback than previous. Both are PEM.
func ReplacesPrevious(current, previous []byte, now time.Time) bool {
	c, p, ok := parseInterchangeable(current, previous)
	return !ok || now.Sub(c.NotBefore) > settleTime || c.NotBefore.Before(p.NotBefore)
}

// PrefersPrevious reports whether previous is valid and can stand in for current,
// which is not.
func PrefersPrevious(current []byte, previous Pair, now time.Time) bool {
	c, p, ok := parseInterchangeable(current, previous.Cert)
	return ok && !ValidAt(c, now) && ValidAt(p, now) && keyMatches(previous)
}

// parseInterchangeable parses two certificates of the same user and CA.
func parseInterchangeable(first, second []byte) (a, b *x509.Certificate, ok bool) {
	a, errA := ParseCert(first)
	b, errB := ParseCert(second)
	return a, b, errA == nil && errB == nil && a.Subject.CommonName == b.Subject.CommonName &&
		bytes.Equal(a.RawIssuer, b.RawIssuer) && bytes.Equal(a.AuthorityKeyId, b.AuthorityKeyId)
}

// KeepPrevious saves a certificate and its key, if they exist, for
// [RestorePrevious]. Call it before replacing them. They may be in the same file.
func KeepPrevious(certFile, keyFile string, now time.Time) error {
	f := files{certFile, keyFile}
	current, previous, err := f.readWithPrevious()
	if err != nil || !keyMatches(current) || !ReplacesPrevious(current.Cert, previous.Cert, now) {
		return err
	}
	return f.writePrevious(current)
}

// RestorePrevious puts the previous certificate back if only that is valid. It swaps
// the two, because it may be the present clock that is wrong.
func RestorePrevious(certFile, keyFile string, now time.Time) (restored bool, err error) {
	f := files{certFile, keyFile}
	current, previous, err := f.readWithPrevious()
	if err != nil || !PrefersPrevious(current.Cert, previous, now) {
		return false, err
	}
	previous = previous.separated()
	if certFile == keyFile {
		err = atomicfile.Write(keyFile, slices.Concat(previous.Cert, previous.Key), 0o600)
	} else {
		err = WriteFiles(certFile, keyFile, previous)
	}
	if err != nil {
		return false, fmt.Errorf("pki: restore the previous certificate: %w", err)
	}
	return true, f.writePrevious(current)
}

func (f files) readWithPrevious() (current, previous Pair, err error) {
	if current, err = f.read(); err != nil {
		return current, previous, err
	}
	both, err := readIfExists(f.key + previousSuffix)
	return current, Pair{both, both}, err
}

func (f files) writePrevious(p Pair) error {
	p = p.separated()
	if err := atomicfile.Write(f.key+previousSuffix, slices.Concat(p.Cert, p.Key), 0o600); err != nil {
		return fmt.Errorf("pki: keep the previous certificate: %w", err)
	}
	return nil
}

// separated returns a pair whose Cert has only certificates, and whose Key has none.
func (p Pair) separated() Pair {
	return Pair{Cert: filterPEM(p.Cert, true), Key: filterPEM(p.Key, false)}
}

func filterPEM(text []byte, certs bool) (kept []byte) {
	for b := range Blocks(text) {
		if (b.Type == pemCert) == certs {
			kept = append(kept, pem.EncodeToMemory(b)...)
		}
	}
	return kept
}
