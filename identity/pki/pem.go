package pki

import (
	"crypto/x509"
	"encoding/pem"
	"iter"
)

// Blocks yields the PEM blocks in text, and skips whatever is between them.
func Blocks(text []byte) iter.Seq[*pem.Block] {
	return func(yield func(*pem.Block) bool) {
		for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
			if !yield(block) {
				return
			}
		}
	}
}

// EncodePEM returns one PEM block of a type such as "PRIVATE KEY".
func EncodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

// EncodeCert returns a certificate in PEM.
func EncodeCert(cert *x509.Certificate) []byte { return EncodePEM(pemCert, cert.Raw) }

// EncodeCerts returns a bundle or a chain in PEM.
func EncodeCerts(certs []*x509.Certificate) (text []byte) {
	for _, cert := range certs {
		text = append(text, EncodeCert(cert)...)
	}
	return text
}

// ParseCerts parses a bundle in which every block must be a certificate.
func ParseCerts(text []byte) (certs []*x509.Certificate, err error) {
	for block := range Blocks(text) {
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, err
		}
		certs = append(certs, cert)
	}
	return certs, nil
}

// OnlyCerts returns the certificates of a bundle, in PEM, or an error if one is
// malformed. The result is safe to publish even if the bundle has a private key.
func OnlyCerts(text []byte) (kept []byte, err error) {
	for block := range Blocks(text) {
		if block.Type != pemCert {
			continue
		}
		if _, err := x509.ParseCertificate(block.Bytes); err != nil {
			return nil, err
		}
		kept = append(kept, EncodePEM(pemCert, block.Bytes)...)
	}
	return kept, nil
}

// NormalizeCRLs returns the revocation lists in text without the text around them,
// or an error if a block is anything else.
func NormalizeCRLs(text []byte) (lists []byte, err error) {
	for block := range Blocks(text) {
		if _, err := x509.ParseRevocationList(block.Bytes); err != nil {
			return nil, err
		}
		lists = append(lists, EncodePEM("X509 CRL", block.Bytes)...)
	}
	return lists, nil
}
