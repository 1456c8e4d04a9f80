package filter

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"sync"
	"sync/atomic"
	"time"

	"causeway/lb/routing"
	"causeway/lb/routing/match"
)

// session holds the result of a connection's TLS handshake.
type session struct {
	listener *match.Listener
	name     []byte // the SNI, in canonical form
	peer     []*x509.Certificate
	verified atomic.Pointer[verification]
	// verdicts is nil unless the handshake asked for a client certificate.
	verdicts *verdicts
}

// verification is the result of checking a client certificate against the CAs
// of one version of a listener.
type verification struct {
	listener *match.Listener
	// header is the Client-Cert header's value, or "" if the check failed.
	header string
}

type connKey struct{}

// HandshakeContext returns the context for the handshake of a connection whose
// configuration comes from [Filters.ServerConfig].
func (c *Conn) HandshakeContext(ctx context.Context) context.Context {
	c.tls = &session{}
	return context.WithValue(ctx, connKey{}, c)
}

// Established completes the handshake, and returns the listener it was for.
func (c *Conn) Established(s tls.ConnectionState) *match.Listener {
	c.tls.peer = s.PeerCertificates
	return c.tls.listener
}

// ServerConfig returns the configuration of all the proxy's TLS handshakes,
// which share its session ticket keys.
func (f *Filters) ServerConfig() *tls.Config {
	// It has no certificates, so an unknown name gets the alert unrecognized_name.
	return &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		c := hello.Context().Value(connKey{}).(*Conn)
		l, name := c.ListenerFor(hello.ServerName)
		if l == nil || l.Passthrough || (l.Protocol != routing.HTTPS && l.Protocol != routing.TLS) ||
			(l.Protocol == routing.TLS && f.Index.FindStream(l, name) == nil) {
			return &tls.Config{SessionTicketsDisabled: true}, nil
		}
		c.tls.listener = l
		c.tls.name = name
		cfg, asks := f.handshakeConfig(l, name)
		if asks {
			c.tls.verdicts = new(verdicts)
		}
		return cfg, nil
	}}
}

// ListenerFor returns the listener for a server name, or nil, and the name in
// canonical form.
func (c *Conn) ListenerFor(serverName string) (*match.Listener, []byte) {
	name, ok := match.Hostname([]byte(serverName))
	if !ok {
		return nil, nil
	}
	return c.f.Index.Listener(c.port, name), name
}

// listenerTLS caches a listener's configurations.
type listenerTLS struct {
	plain atomic.Pointer[tls.Config]

	mu     sync.Mutex
	asking map[uint64]*tls.Config // by the hash of the CAs that they name
}

func (f *Filters) listenerConfig(l *match.Listener) *tls.Config {
	cached := &preparedListener(l).tls.plain
	if cfg := cached.Load(); cfg != nil {
		return cfg
	}

	cfg := &tls.Config{MinVersion: tls.VersionTLS12, CipherSuites: cipherSuites}
	cfg.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		name, _ := match.Hostname([]byte(hello.ServerName))
		return f.certificates.choose(f.Index.Certificates(l, name), hello), nil
	}
	if l.Protocol == routing.HTTPS {
		cfg.NextProtos = []string{"h2", "http/1.1"}
	}

	if l.ClientCAs != "" {
		cfg.ClientCAs = poolOf(l.ClientCAs)
		cfg.ClientAuth = tls.RequireAndVerifyClientCert
		// A ticket from another listener must not stand in for a certificate.
		cfg.SessionTicketsDisabled = true
		if l.InsecureFallback {
			cfg.ClientAuth = tls.RequestClientCert
		}
	}
	cached.Store(cfg)
	return cfg
}

// cipherSuites are those of TLS 1.2 with forward secrecy and AEAD, which are
// the ones that HTTP/2 allows (RFC 9113, 9.2.2).
var cipherSuites = []uint16{
	tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
	tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
	tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
}

// poolOf parses CA certificates. The pool trusts nothing if pem has none.
func poolOf(pem string) *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM([]byte(pem))
	return pool
}

// validFor reports whether the handshake was for l or would be now, and would
// still succeed: a CA that is removed takes effect on open connections.
func (s *session) validFor(f *Filters, at match.Port, l *match.Listener) bool {
	if l != s.listener && l.Key != s.listener.Key && !s.selects(f, at, l) {
		return false
	}

	v := s.verified.Load()
	if l.ClientCAs == "" {
		if v != nil {
			s.verified.Store(nil)
		}
		return true
	}

	if v == nil || v.listener != l {
		v = &verification{listener: l}
		if len(s.peer) > 0 && verifyChain(s.peer, f.listenerConfig(l).ClientCAs, x509.ExtKeyUsageClientAuth) == nil {
			v.header = clientCertValue(s.peer[0])
		}
		s.verified.Store(v)
	}
	return v.header != "" || l.InsecureFallback
}

// selects reports whether the connection's SNI now belongs to l.
func (s *session) selects(f *Filters, at match.Port, l *match.Listener) bool {
	now := f.Index.Listener(at, s.name)
	return now != nil && now.Key == l.Key
}

func verifyChain(chain []*x509.Certificate, roots *x509.CertPool, usage x509.ExtKeyUsage) error {
	_, err := verifiedChains(chain, roots, usage, time.Now())
	return err
}
