package inspect

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"testing"
	"time"

	"golang.org/x/time/rate"

	"causeway/policy/inspection"
)

func testIssuer(t *testing.T, lifetime time.Duration, limit *rate.Limiter) *issuer {
	key, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	ca := &x509.Certificate{
		NotAfter: time.Now().Add(lifetime), IsCA: true, BasicConstraintsValid: true,
		PermittedDNSDomains: []string{"a.example"},
	}
	der, _ := x509.CreateCertificate(rand.Reader, ca, ca, key.Public(), key)
	private, _ := x509.MarshalPKCS8PrivateKey(key)
	i, err := newIssuer(&inspection.Issuer{Certificate: der, Key: private}, limit)
	if err != nil {
		t.Fatal(err)
	}
	return i
}

func TestIssuanceIsBounded(t *testing.T) {
	const allowed = 2*cacheGeneration + 100
	i := testIssuer(t, time.Hour, rate.NewLimiter(0, allowed))
	busy, _ := i.certificate("a.example")
	for n := range allowed - 1 {
		_, err := i.certificate(fmt.Sprintf("h%d.a.example", n))
		if again, _ := i.certificate("a.example"); err != nil || again != busy {
			t.Fatalf("after %d names: %v; the busy name's certificate is cached: %v", n, err, again == busy)
		}
	}
	if n := len(i.current) + len(i.previous); n > 2*cacheGeneration {
		t.Errorf("the cache has %d certificates", n)
	}
	if _, err := i.certificate("new.a.example"); !errors.Is(err, ErrRateLimited) {
		t.Errorf("beyond the limit: %v", err)
	}
}

func TestIssuerRejects(t *testing.T) {
	unlimited := rate.NewLimiter(rate.Inf, 0)
	valid := testIssuer(t, time.Hour, unlimited)
	for name, i := range map[string]*issuer{
		"xa.example": valid, "*.a.example": valid, "": valid, "expired.a.example": testIssuer(t, -time.Hour, unlimited),
		"absent.a.example": nil,
	} {
		if _, err := i.certificate(name); !errors.Is(err, ErrUnavailable) {
			t.Errorf("%q: %v", name, err)
		}
	}
}
