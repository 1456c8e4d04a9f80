package peering

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"sync"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
	"causeway/kvstore"
)

// servingValidity is the lifetime of the API's server certificate. Each agent
// issues its own and keeps it in memory.
const servingValidity = 24 * time.Hour

// caKey is the keySource of a process that has the CA key. It issues the peering
// API's certificate.
type caKey struct {
	*Config

	mu      sync.Mutex
	ca      *pki.Authority
	serving *tls.Config // nil after the CA has changed
	leaf    *x509.Certificate
}

// authority reads the CA from the local etcd if it is not cached.
func (k *caKey) authority(ctx context.Context) (*pki.Authority, error) {
	k.mu.Lock()
	authority := k.ca
	k.mu.Unlock()
	if authority != nil {
		return authority, nil
	}
	entry, err := k.Store.Get(ctx, castore.Key)
	if errors.Is(err, kvstore.ErrNotFound) {
		return nil, errors.New(
			"the local etcd has no CA: it is stored when etcd is initialized, see clustermesh kvstore --help")
	}
	if err != nil {
		return nil, fmt.Errorf("read the CA from the local etcd: %w", err)
	}
	return castore.Decode(entry.Value)
}

// watch keeps the cached CA in sync with etcd.
func (k *caKey) watch(ctx context.Context) error {
	for batch := range k.Store.Watch(ctx, castore.Key) {
		for _, e := range batch.Events {
			if e.Key != castore.Key || e.Kind == kvstore.EventDelete {
				continue // keep the last CA until a replacement is stored
			}
			authority, err := castore.Decode(e.Value)
			if err != nil {
				k.Log.Error("cannot read the CA in the local etcd; using the previous one", "error", err)
				continue
			}
			k.mu.Lock()
			k.ca = authority
			k.serving = nil
			k.mu.Unlock()
		}
	}
	return nil
}

// serverTLS returns the API's current TLS configuration, for
// tls.Config.GetConfigForClient. The certificate is reissued when it is due or
// the CA has changed.
func (k *caKey) serverTLS(*tls.ClientHelloInfo) (*tls.Config, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.ca == nil {
		return nil, errors.New("no server certificate yet: the local etcd has not synced")
	}
	if k.serving != nil && !pki.Due(k.leaf, k.Now()) {
		return k.serving, nil
	}
	name := nodelink.ServerName(k.Self.Cluster)
	pair, err := k.ca.Issue(pki.Request{
		User: name, Server: true, Hosts: []string{name}, Validity: servingValidity,
	}, k.Now())
	if err != nil {
		return nil, fmt.Errorf("issue the peering API's server certificate: %w", err)
	}
	cert, err := pair.TLS()
	if err != nil {
		return nil, err
	}
	if k.leaf, err = pki.ParseCert(pair.Cert); err != nil {
		return nil, err
	}
	cert.Certificate = append(cert.Certificate[:1:1], k.ca.Cert.Raw) // the client has only the CA's fingerprint
	own := x509.NewCertPool()
	own.AddCert(k.ca.Cert)
	k.serving = &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{cert}, NextProtos: []string{"h2"}, Time: k.Now,
		ClientAuth: tls.VerifyClientCertIfGiven, ClientCAs: own,
		// A resumed session could carry a certificate that has since expired.
		SessionTicketsDisabled: true,
	}
	return k.serving, nil
}

func (k *caKey) servingCert() *x509.Certificate {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.leaf
}

func (k *caKey) credentials() (*x509.Certificate, *tls.Certificate, error) {
	serving, err := k.serverTLS(nil)
	if err != nil {
		return nil, nil, err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.ca.Cert, &serving.Certificates[0], nil
}

func (k *caKey) proofCert() *tls.Certificate {
	serving, err := k.serverTLS(nil)
	if err != nil {
		return nil
	}
	return &serving.Certificates[0]
}

// seal does nothing, because agents with the CA key restore records themselves.
func (*caKey) seal(*records.Peer) {}
