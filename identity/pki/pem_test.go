package pki

import (
	"bytes"
	"crypto/x509"
	"slices"
	"testing"
)

func TestBundleWithAPrivateKey(t *testing.T) {
	pair := must(SelfSigned(&x509.Certificate{DNSNames: []string{"shop.example"}}))(t)
	must(pair.TLS())(t)
	bundle := slices.Concat([]byte("a comment\n"), pair.Cert, pair.Key, pair.Cert)

	certs := must(OnlyCerts(bundle))(t)
	if !bytes.Equal(certs, slices.Concat(pair.Cert, pair.Cert)) {
		t.Errorf("got %s, want the two certificates", certs)
	}
	if again := EncodeCerts(must(ParseCerts(certs))(t)); !bytes.Equal(again, certs) {
		t.Errorf("got %s after parsing and encoding, want %s", again, certs)
	}

	if _, err := ParseCerts(bundle); err == nil {
		t.Error("a private key passes as a certificate")
	}
	if _, err := NormalizeCRLs(pair.Key); err == nil {
		t.Error("a private key passes as a revocation list")
	}
	if _, err := OnlyCerts(EncodePEM(pemCert, []byte("damaged"))); err == nil {
		t.Error("a malformed certificate is accepted")
	}
}
