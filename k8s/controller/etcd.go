package controller

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"os"
	"time"

	"causeway/identity/pki"
	"causeway/k8s/etcdkeeper"
	"causeway/kvstore/etcd"
)

// Etcd describes the connection to the cluster's etcd.
type Etcd struct {
	Endpoints []string
	CAFile    string
	// With CAKeyFile, the controller issues its own client certificate in memory.
	// Otherwise it uses CertFile and KeyFile.
	CAKeyFile, CertFile, KeyFile string
	// Managed makes the controller replace, move and add the members of an
	// installation's etcd, and restore the CA's Secret. It requires CAKeyFile.
	Managed bool
}

func (e Etcd) config(log *slog.Logger) (etcd.Config, error) {
	cfg := etcd.Config{Endpoints: e.Endpoints, Log: log}
	_, cfg.Spare = etcdkeeper.Slots(e.Endpoints)
	if e.CAKeyFile == "" {
		cfg.CAFile = e.CAFile
		cfg.CertFile = e.CertFile
		cfg.KeyFile = e.KeyFile
		return cfg, nil
	}
	ca, err := e.authority()
	if err != nil {
		return cfg, err
	}
	// The user "agent" does not exist with per-node credentials.
	cfg.TLS = clientTLS(ca, pki.UserRoot)
	return cfg, nil
}

// clientTLS issues a certificate for each connection, which never needs renewal.
func clientTLS(ca *pki.Authority, user string) *tls.Config {
	roots := x509.NewCertPool()
	roots.AddCert(ca.Cert)
	return &tls.Config{
		RootCAs: roots, MinVersion: tls.VersionTLS12,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			pair, err := ca.Issue(pki.Request{User: user, Validity: 10 * time.Minute}, time.Now())
			if err != nil {
				return nil, err
			}
			cert, err := pair.TLS()
			return &cert, err
		},
	}
}

// everywhere returns the endpoints, and all others to which members may move.
func (e Etcd) everywhere() []string {
	if _, all := etcdkeeper.Slots(e.Endpoints); all != nil {
		return all
	}
	return e.Endpoints
}

// authority accepts any file mode, because a non-root pod reads a Secret volume
// through its group.
func (e Etcd) authority() (*pki.Authority, error) {
	cert, err := os.ReadFile(e.CAFile)
	if err != nil {
		return nil, fmt.Errorf("read the CA certificate: %w", err)
	}
	key, err := os.ReadFile(e.CAKeyFile)
	if err != nil {
		return nil, fmt.Errorf("read the CA key: %w", err)
	}
	ca, err := pki.ParseAuthority(cert, key)
	if err != nil {
		return nil, fmt.Errorf("CA %s with key %s: %w", e.CAFile, e.CAKeyFile, err)
	}
	return ca, nil
}
