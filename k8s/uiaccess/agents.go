package uiaccess

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"
)

// agentTimeout is how long one agent has for a handshake before the next is tried.
const agentTimeout = 2 * time.Second

// AgentDialer connects the UI to one of several agents, with mTLS.
type AgentDialer struct {
	// Addresses are HOST:PORT. The one that worked last is tried first.
	Addresses []string
	// CertDir has ca.crt, tls.crt and tls.key, which may be replaced at any time.
	CertDir    string
	ServerName string

	current atomic.Int64
}

// Dial returns a verified connection.
func (d *AgentDialer) Dial(ctx context.Context) (net.Conn, error) {
	config, err := d.TLS()
	if err != nil {
		return nil, err
	}
	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: agentTimeout}, Config: config}
	var failures []string
	first := int(d.current.Load())
	for n := range d.Addresses {
		i := (first + n) % len(d.Addresses)
		conn, err := dialer.DialContext(ctx, "tcp", d.Addresses[i])
		if err == nil {
			d.current.Store(int64(i))
			return conn, nil
		}
		failures = append(failures, fmt.Sprintf("%s: %v", d.Addresses[i], err))
	}
	return nil, errors.New("no agent is reachable: " + strings.Join(failures, "; "))
}

// TLS reads the current certificates.
func (d *AgentDialer) TLS() (*tls.Config, error) {
	cert, err := tls.LoadX509KeyPair(filepath.Join(d.CertDir, "tls.crt"), filepath.Join(d.CertDir, "tls.key"))
	if err != nil {
		return nil, fmt.Errorf("read the UI's certificate: %w", err)
	}
	ca, err := os.ReadFile(filepath.Join(d.CertDir, "ca.crt"))
	if err != nil {
		return nil, fmt.Errorf("read the cluster's CA: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		return nil, fmt.Errorf("%s has no certificate", filepath.Join(d.CertDir, "ca.crt"))
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{cert}, RootCAs: roots, ServerName: d.ServerName,
	}, nil
}
