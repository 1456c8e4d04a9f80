package publicca

import (
	"crypto/x509"
	"os"
	"runtime"
	"testing"

	"golang.org/x/crypto/x509roots/fallback/bundle"
)

func TestPublicCAsAreTrustedOnAHostWithoutAny(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux reads its CAs from files")
	}
	t.Setenv("SSL_CERT_FILE", os.DevNull)
	t.Setenv("SSL_CERT_DIR", t.TempDir())
	Install()
	for root := range bundle.Roots() {
		c, err := x509.ParseCertificate(root.Certificate)
		if err != nil || root.Constraint != nil {
			continue
		}
		for name, roots := range map[string]*x509.CertPool{"the default": nil, "Pool": Pool()} {
			if _, err := c.Verify(x509.VerifyOptions{Roots: roots, CurrentTime: c.NotBefore}); err != nil {
				t.Errorf("%s does not trust %s: %v", name, c.Subject, err)
			}
		}
		return
	}
	t.Fatal("the bundle is empty")
}
