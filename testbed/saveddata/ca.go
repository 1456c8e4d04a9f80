package saveddata

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"causeway/testbed/internal/host"
)

// CA is a certificate authority with its key.
type CA struct {
	Cert *x509.Certificate
	Key  any
}

// ReadCA reads ca.crt and ca.key in a directory.
func ReadCA(dir string) (CA, error) {
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "ca.crt"), filepath.Join(dir, "ca.key"))
	return CA{pair.Leaf, pair.PrivateKey}, err
}

// Reissue returns a certificate in PEM that differs from cert in its validity, which
// lasts from now until the given time.
func (ca CA) Reissue(cert *x509.Certificate, until time.Time) ([]byte, error) {
	template := *cert
	template.NotBefore = time.Now().Add(-time.Hour)
	template.NotAfter = until

	der, err := x509.CreateCertificate(rand.Reader, &template, ca.Cert, cert.PublicKey, ca.Key)
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), err
}

// DialEtcd returns a client of the user root, which connects from a network namespace.
func (ca CA) DialEtcd(netns string, endpoints []string) (*clientv3.Client, error) {
	root := &x509.Certificate{
		Subject:     pkix.Name{CommonName: "root"},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		NotBefore:   time.Now().Add(-time.Hour),
		NotAfter:    time.Now().Add(time.Hour),
	}
	der, err := x509.CreateCertificate(rand.Reader, root, ca.Cert, ca.Cert.PublicKey, ca.Key)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AddCert(ca.Cert)

	dial := func(ctx context.Context, address string) (conn net.Conn, err error) {
		err = host.InNS(netns, func() (err error) {
			conn, err = new(net.Dialer).DialContext(ctx, "tcp", address)
			return err
		})
		return conn, err
	}
	return clientv3.New(clientv3.Config{
		Endpoints: endpoints,
		TLS: &tls.Config{
			RootCAs:      roots,
			Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: ca.Key}},
		},
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)},
		Logger:      zap.NewNop(),
	})
}
