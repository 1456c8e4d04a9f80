package peering

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
)

// OpenSSL's default configuration writes no key usage.
func TestConnectWithAuthoritiesOfOpenSSL(t *testing.T) {
	testenv.Tools(t, "openssl")
	madeWith := func(newkey ...string) func(*cluster) {
		return func(c *cluster) {
			cert := filepath.Join(t.TempDir(), "ca.crt")
			key := filepath.Join(t.TempDir(), "ca.key")
			args := append([]string{
				"req", "-x509", "-nodes", "-subj", "/CN=our own", "-keyout", key, "-out", cert, "-newkey",
			}, newkey...)
			if out, err := exec.Command("openssl", args...).CombinedOutput(); err != nil {
				t.Fatalf("openssl %q: %v\n%s", args, err, out)
			}
			c.authority = mustGet[*pki.Authority](t)(pki.ReadAuthority(cert, key))
			c.StoreEndpoints = []string{"https://" + c.tlsListener()}
		}
	}
	west := newCluster(t, "west", 2, madeWith("rsa:2048"))
	east := newCluster(t, "east", 1, madeWith("ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"))
	east.mustConnect(west)
	if east.state("west") != records.Connected || west.state("east") != records.Connected {
		t.Errorf("states %s and %s", east.state("west"), west.state("east"))
	}
}

// With TLS 1.2, etcd rejects a client without a certificate during the handshake.
func TestConnectWithStoresOfTLS12(t *testing.T) {
	old := func(c *cluster) {
		own := x509.NewCertPool()
		own.AddCert(c.authority.Cert)
		c.StoreEndpoints = []string{"https://" + c.tlsListener(func(config *tls.Config) {
			config.MinVersion = tls.VersionTLS12
			config.MaxVersion = tls.VersionTLS12
			config.ClientAuth = tls.RequireAndVerifyClientCert
			config.ClientCAs = own
		})}
	}
	west := newCluster(t, "west", 2, old)
	east := newCluster(t, "east", 1, old)
	e, err := east.connect(west.token(tokens.Options{}), ConnectOptions{})
	if err != nil || strings.Count(e.String(), "ok TLS 1.2, valid until") != 2 {
		t.Fatalf("%v\n%s", err, e)
	}
}

func TestConnectWithADeadEtcdMember(t *testing.T) {
	silent := mustGet[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
	defer silent.Close()
	degraded := func(c *cluster) {
		c.StoreEndpoints = []string{"https://" + silent.Addr().String(), "https://" + c.tlsListener()}
	}
	west := newCluster(t, "west", 2, degraded)
	east := newCluster(t, "east", 1, degraded)
	east.mustConnect(west)
}
