package identity

import (
	"context"
	"crypto/x509"
	"net"
	"path/filepath"
	"testing"
	"time"

	"causeway/identity/pki"
	"causeway/internal/dev/testenv/port"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/kvstore/server"
)

// realEtcd starts a real etcd server and returns an opener for it.
func realEtcd(t *testing.T) opener {
	t.Helper()
	cert, key := selfSigned(t)
	ready := make(chan net.Addr, 1)
	done := make(chan error, 1)
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		done <- server.Serve(ctx, server.Config{
			DataDir: filepath.Join(t.TempDir(), "etcd"), ListenClient: port.Reserve(t), UnsafeNoFsync: true,
			LogLevel: "error",
			CAFile:   cert, CertFile: cert, KeyFile: key, Ready: func(a net.Addr) { ready <- a },
		})
	}()
	t.Cleanup(func() {
		stop()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	select {
	case address := <-ready:
		return func() kvstore.Store {
			s, err := etcd.Dial(t.Context(), etcd.Config{
				Endpoints: []string{address.String()}, CAFile: cert, CertFile: cert, KeyFile: key,
			})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { s.Close() })
			return s
		}
	case err := <-done:
		done <- nil
		t.Fatal(err)
		return nil
	}
}

// selfSigned returns the files of a self-signed CA certificate that serves both
// client and server.
func selfSigned(t *testing.T) (certFile, keyFile string) {
	t.Helper()
	template := &x509.Certificate{
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
	}
	pair := must[pki.Pair](t)(pki.SelfSigned(template))
	dir := t.TempDir()
	certFile = filepath.Join(dir, "cert.pem")
	keyFile = filepath.Join(dir, "key.pem")
	if err := pki.WriteFiles(certFile, keyFile, pair); err != nil {
		t.Fatal(err)
	}
	return certFile, keyFile
}
