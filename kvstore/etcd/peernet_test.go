package etcd

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"causeway/internal/dev/testenv/port"
)

// peerNet carries the traffic between members and can partition them. All are
// on loopback, so it terminates TLS to identify the sender by its certificate.
type peerNet struct {
	certs []tls.Certificate
	roots *x509.CertPool

	mu      sync.Mutex
	blocked map[[2]int]bool // by sender and receiver
	conns   map[net.Conn][2]int
}

// newPeerNet reconfigures members that have not started yet.
func newPeerNet(t *testing.T, members []*process) *peerNet {
	n := &peerNet{roots: x509.NewCertPool(), blocked: map[[2]int]bool{}, conns: map[net.Conn][2]int{}}
	n.roots.AddCert(members[0].ca.cert)
	for _, p := range members {
		cert, key := p.ca.issue(t, "server")
		dir := t.TempDir()
		p.config.CertFile = filepath.Join(dir, "crt")
		p.config.KeyFile = filepath.Join(dir, "key")
		must(t, os.Rename(cert, p.config.CertFile))
		must(t, os.Rename(key, p.config.KeyFile))
		pair, err := tls.LoadX509KeyPair(p.config.CertFile, p.config.KeyFile)
		must(t, err)
		n.certs = append(n.certs, pair)
	}
	var tasks sync.WaitGroup
	t.Cleanup(tasks.Wait)
	for i, p := range members {
		listener, err := tls.Listen("tcp", p.config.Members.ListenPeer,
			&tls.Config{Certificates: n.certs[i : i+1], ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: n.roots})
		must(t, err)
		t.Cleanup(func() { listener.Close() })
		target := port.Reserve(t)
		p.config.Members.ListenPeer = target
		tasks.Go(func() {
			for {
				conn, err := listener.Accept()
				if err != nil {
					return
				}
				tasks.Go(func() { n.forward(t.Context(), conn.(*tls.Conn), i, target) })
			}
		})
	}
	return n
}

func (n *peerNet) forward(ctx context.Context, in *tls.Conn, to int, target string) {
	defer in.Close()
	defer context.AfterFunc(ctx, func() { in.Close() })()
	if in.Handshake() != nil {
		return
	}
	sender := in.ConnectionState().PeerCertificates[0].Raw
	from := slices.IndexFunc(n.certs, func(c tls.Certificate) bool { return bytes.Equal(c.Certificate[0], sender) })
	n.mu.Lock()
	blocked := n.blocked[[2]int{from, to}]
	n.conns[in] = [2]int{from, to}
	n.mu.Unlock()
	defer func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.conns, in)
	}()
	if blocked {
		return
	}
	dialer := tls.Dialer{Config: &tls.Config{Certificates: n.certs[from : from+1], RootCAs: n.roots}}
	out, err := dialer.DialContext(ctx, "tcp", target)
	if err != nil {
		return
	}
	var copies sync.WaitGroup
	copies.Go(func() { io.Copy(in, out); in.Close() })
	copies.Go(func() { io.Copy(out, in); out.Close() })
	copies.Wait()
}

// block resets and rejects the connections that one member opens to another.
func (n *peerNet) block(from, to int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.blocked[[2]int{from, to}] = true
	for conn, ends := range n.conns {
		if n.blocked[ends] {
			conn.Close()
		}
	}
}

func (n *peerNet) heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.blocked)
}
