package pki

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
)

// openssl creates a CA with the openssl command's defaults.
func openssl(t *testing.T, args ...string) (cert, key []byte) {
	t.Helper()
	testenv.Tools(t, "openssl")
	dir := t.TempDir()
	certFile := filepath.Join(dir, "ca.crt")
	keyFile := filepath.Join(dir, "ca.key")
	args = append([]string{
		"req", "-x509", "-nodes", "-subj", "/CN=our own", "-keyout", keyFile, "-out", certFile,
	}, args...)
	if out, err := exec.Command("openssl", args...).CombinedOutput(); err != nil {
		t.Fatalf("openssl %q: %v\n%s", args, err, out)
	}
	return must(os.ReadFile(certFile))(t), must(os.ReadFile(keyFile))(t)
}

// A CA that peers would reject later is rejected when the cluster is created.
func TestAuthorityOfOpenSSL(t *testing.T) {
	ec := []string{"-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"}
	rsa := []string{"-newkey", "rsa:2048"}
	for _, tc := range []struct {
		name string
		args []string
		want string // empty if it is accepted
	}{
		{"EC", ec, ""},
		{"RSA", rsa, ""},
		{"EC with the key usage", append(ec, "-addext", "keyUsage=critical,keyCertSign,cRLSign"), ""},
		{"RSA with the key usage", append(rsa, "-addext", "keyUsage=keyCertSign"), ""},
		{"the key usage of a leaf", append(ec, "-addext", "keyUsage=digitalSignature"), "lacks the key usage"},
		{"no authority", append(ec, "-addext", "basicConstraints=critical,CA:FALSE"), "is not a CA certificate"},
		{"for other names", append(ec, "-addext", "nameConstraints=critical,permitted;DNS:corp.example"), "without name or usage constraints"},
		{"for servers only", append(ec, "-addext", "extendedKeyUsage=serverAuth"), "without name or usage constraints"},
	} {
		cert, key := openssl(t, tc.args...)
		a, err := ParseAuthority(cert, key)
		if err == nil {
			err = a.Try("peering.east.causeway", time.Now())
		}
		if (tc.want == "" && err != nil) || (tc.want != "" && (err == nil || !strings.Contains(err.Error(), tc.want))) {
			t.Errorf("%s: got %v, want %q", tc.name, err, tc.want)
		}
		if tc.want == "" && err == nil {
			if err := a.Try("peering.east.causeway", a.Cert.NotAfter.Add(time.Second)); err == nil ||
				!strings.Contains(err.Error(), "the CA expired") {
				t.Errorf("%s, expired: %v", tc.name, err)
			}
		}
	}
}
