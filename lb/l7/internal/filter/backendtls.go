package filter

import (
	"cmp"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"runtime"
	"slices"
	"sync"
	"weak"

	"causeway/internal/publicca"
	"causeway/lb"
	"causeway/lb/routing"
)

// backendConfigs gives equal settings the same *tls.Config for as long as
// anything uses it. Engines pool connections by that pointer, so they survive
// changes of routes.
type backendConfigs struct {
	mu      sync.Mutex
	configs map[[sha256.Size]byte]weak.Pointer[tls.Config]
}

// boundConfig is a backend's configuration for one Gateway and protocol.
type boundConfig struct {
	certificate routing.ID
	app         lb.AppProtocol
	config      *tls.Config
}

func (f *Filters) tlsFor(b *backend, certificate routing.ID, app lb.AppProtocol) *tls.Config {
	if b.External != "" {
		certificate = routing.ID{} // A route's author must not choose who sees the Gateway's.
	}

	certificate = cmp.Or(b.TLS.ClientCertificate, certificate)
	if c := b.tls.Load(); c != nil && c.certificate == certificate && c.app == app {
		return c.config
	}

	t := b.TLS
	key := sha256.Sum256(fmt.Appendf(nil, "%q %q %q %q %t %t %q %q", t.Hostname, t.DNSNames, t.URIs, t.CAs, t.Unverified,
		t.AnyName, certificate, app))
	config := f.backendTLS.get(key, func() *tls.Config {
		return f.newBackendConfig(t, certificate, app)
	})
	b.tls.Store(&boundConfig{certificate, app, config})
	return config
}

func (c *backendConfigs) get(key [sha256.Size]byte, create func() *tls.Config) *tls.Config {
	c.mu.Lock()
	defer c.mu.Unlock()
	if config := c.configs[key].Value(); config != nil {
		return config
	}
	if c.configs == nil {
		c.configs = map[[sha256.Size]byte]weak.Pointer[tls.Config]{}
	}
	config := create()
	c.configs[key] = weak.Make(config)
	runtime.AddCleanup(config, c.forget, key)
	return config
}

func (c *backendConfigs) forget(key [sha256.Size]byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.configs[key].Value() == nil {
		delete(c.configs, key)
	}
}

var alpn = map[lb.AppProtocol][]string{lb.AppHTTP1: {"http/1.1"}, lb.AppHTTP2: {"h2"}}

func (f *Filters) newBackendConfig(
	t *routing.BackendTLS, certificate routing.ID, app lb.AppProtocol,
) *tls.Config {
	cfg := &tls.Config{
		MinVersion: tls.VersionTLS12, ServerName: t.Hostname, NextProtos: alpn[app],
		InsecureSkipVerify: t.Unverified,
	}
	if certificate != (routing.ID{}) {
		cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return f.certificates.get(certificate)
		}
	}

	if t.Unverified {
		return cfg
	}

	roots := poolOf(t.CAs)
	if t.CAs == "" {
		roots = publicca.Pool()
	}

	cfg.RootCAs = roots
	if t.AnyName || len(t.DNSNames)+len(t.URIs) > 0 {
		// crypto/tls would check the server name, which here is only for SNI.
		cfg.InsecureSkipVerify = true
		cfg.VerifyConnection = func(s tls.ConnectionState) error {
			return verifyNames(s.PeerCertificates, roots, t)
		}
	}
	return cfg
}

func verifyNames(chain []*x509.Certificate, roots *x509.CertPool, t *routing.BackendTLS) error {
	if err := verifyChain(chain, roots, x509.ExtKeyUsageServerAuth); err != nil || t.AnyName {
		return err
	}
	leaf := chain[0]
	if slices.ContainsFunc(t.DNSNames, func(name string) bool { return leaf.VerifyHostname(name) == nil }) ||
		slices.ContainsFunc(leaf.URIs, func(u *url.URL) bool { return slices.Contains(t.URIs, u.String()) }) {
		return nil
	}
	return errors.New("the backend's certificate has none of the BackendTLSPolicy's subjectAltNames")
}
