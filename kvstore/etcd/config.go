package etcd

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"time"

	"causeway/kvstore/quota"
)

const (
	defaultLeaseTTL       = 15 * time.Minute
	defaultRequestTimeout = 5 * time.Second
)

// Config configures a connection to a cluster's etcd.
type Config struct {
	// Endpoints lists the members of one etcd cluster, as "https://host:port"
	// or the equivalent "host:port". Use "http://host:port" for etcd without
	// TLS. All endpoints must use the same scheme.
	Endpoints []string
	// Spare lists further URLs at which members may appear, because a controller
	// adds and moves them. The client tries them when its member fails, and
	// inspections take etcd's member list for the members that should respond.
	Spare []string
	// CAFile, CertFile and KeyFile are PEM files holding the server's CA, the
	// client certificate and the client key. All three are required for https.
	// CertFile and KeyFile are reloaded for every connection, so renewals take
	// effect automatically.
	CAFile, CertFile, KeyFile string
	// TLS replaces the three files, for tests and for callers that keep certificates
	// elsewhere.
	TLS *tls.Config
	// Verify, if set with the three files, replaces the whole verification of the
	// server's certificate, for a server that is not dialed by its name.
	Verify func(tls.ConnectionState) error
	// LeaseTTL is how long leased keys outlive this process, rounded up to
	// seconds. The default is 15 minutes. Leases only garbage-collect the keys
	// of permanently removed nodes; gossip handles failure detection. An etcd
	// outage longer than the TTL also expires the keys of live nodes.
	LeaseTTL time.Duration
	// RequestTimeout limits each request, including the wait for a connection.
	// The default is 5 s. The caller's context may set an earlier deadline.
	RequestTimeout time.Duration
	// Remote marks another cluster's etcd. The timeouts of reads then grow with the
	// measured RTT, and do not expire while data is arriving. DialShared sets it.
	Remote bool
	// Dial, if set, replaces the default dialer for "host:port" addresses, for
	// example to connect from another network namespace.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Quota limits the data that a Watch retains and delivers, so that another
	// party's etcd cannot exhaust this process's memory. Zero means no limit.
	Quota quota.Quota
	// Inspect enables periodic checks of the etcd members, reported in
	// Status.Findings. Peers are not permitted to run them.
	Inspect bool
	// Log records the loss and recovery of the connection and the lease.
	// Request errors are returned to the caller and not logged. Nil discards
	// the log.
	Log *slog.Logger
	// Nodes, if set, returns the number of agents that use this etcd. In a large
	// cluster they spread their reconnects and listings over a few seconds, and
	// send no health checks while their watches deliver the heartbeat.
	Nodes func() int

	shared bool // see DialShared
	wan    *wan
	// lost reports whether etcd was reachable, and no longer is.
	lost func() bool
}

// Complete fills in defaults and validates the configuration without contacting
// etcd.
func (c *Config) Complete() error {
	if c.LeaseTTL == 0 {
		c.LeaseTTL = defaultLeaseTTL
	}
	if c.RequestTimeout == 0 {
		c.RequestTimeout = defaultRequestTimeout
	}
	if c.LeaseTTL < 0 || c.RequestTimeout < 0 {
		return fmt.Errorf("kvstore: lease TTL %s and request timeout %s must be positive", c.LeaseTTL, c.RequestTimeout)
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	secure, err := c.normalizeEndpoints()
	if err != nil {
		return err
	}
	if !secure {
		c.TLS = nil
		return nil
	}
	if c.TLS == nil {
		c.TLS, err = c.loadTLS()
	}
	return err
}

// normalizeEndpoints adds missing schemes and reports whether the endpoints use
// https.
func (c *Config) normalizeEndpoints() (secure bool, err error) {
	if len(c.Endpoints) == 0 {
		return false, errors.New("kvstore: no endpoints: specify at least one, such as https://172.29.1.2:2379")
	}
	normal := make([]string, len(c.Endpoints))
	https := 0
	for i, endpoint := range c.Endpoints {
		switch {
		case strings.HasPrefix(endpoint, "https://"):
			https++
		case strings.HasPrefix(endpoint, "http://"):
		case strings.Contains(endpoint, "://") || endpoint == "":
			return false, fmt.Errorf("kvstore: endpoint %q: want https://host:port", endpoint)
		default:
			endpoint = "https://" + endpoint
			https++
		}
		normal[i] = strings.TrimSuffix(endpoint, "/")
	}
	if https != 0 && https != len(normal) {
		return false, fmt.Errorf("kvstore: endpoints %s mix http and https: use https for all",
			strings.Join(normal, ", "))
	}
	c.Endpoints = normal
	return https > 0, nil
}

// loadTLS reads the three files, so that a wrong path is reported at startup instead
// of at the first connection.
func (c *Config) loadTLS() (*tls.Config, error) {
	for _, f := range []struct{ name, path string }{
		{"CA certificate", c.CAFile}, {"client certificate", c.CertFile}, {"client key", c.KeyFile},
	} {
		if f.path == "" {
			return nil, fmt.Errorf("kvstore: no %s file for %s: an https endpoint needs CA, certificate and key",
				f.name, c.Endpoints[0])
		}
	}
	pem, err := os.ReadFile(c.CAFile)
	if err != nil {
		return nil, fmt.Errorf("kvstore: read CA certificate: %w: "+
			"specify the PEM file of the CA that signed etcd's certificate", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("kvstore: CA file %s contains no PEM certificate: "+
			"specify the CA that signed etcd's certificate", c.CAFile)
	}
	load := func() (*tls.Certificate, error) {
		cert, err := tls.LoadX509KeyPair(c.CertFile, c.KeyFile)
		if err != nil {
			return nil, fmt.Errorf("kvstore: client certificate %s with key %s: %w: "+
				"specify a PEM certificate and its matching key", c.CertFile, c.KeyFile, err)
		}
		return &cert, nil
	}
	if _, err := load(); err != nil {
		return nil, err
	}
	return &tls.Config{
		RootCAs:    roots,
		MinVersion: tls.VersionTLS12,

		InsecureSkipVerify: c.Verify != nil,
		VerifyConnection:   c.Verify,
		// The server also rejects an expired certificate, but with TLS 1.3 a TCP
		// reset can overtake its alert.
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			cert, err := load()
			if err != nil {
				return nil, err
			}
			if end := cert.Leaf.NotAfter; time.Now().After(end) {
				return nil, fmt.Errorf("our client certificate %s expired at %s",
					c.CertFile, end.UTC().Format(time.RFC3339))
			}
			return cert, nil
		},
	}, nil
}

// user returns the client certificate's common name for messages, or "".
func (c *Config) user() string {
	if c.TLS == nil {
		return ""
	}
	var cert *tls.Certificate
	if c.TLS.GetClientCertificate != nil {
		cert, _ = c.TLS.GetClientCertificate(new(tls.CertificateRequestInfo))
	} else if len(c.TLS.Certificates) > 0 {
		cert = &c.TLS.Certificates[0]
	}
	if cert == nil || len(cert.Certificate) == 0 {
		return ""
	}
	leaf, err := x509.ParseCertificate(cert.Certificate[0])
	if err != nil {
		return ""
	}
	return leaf.Subject.CommonName
}
