package nodelink

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"sync"
	"time"
)

// Nodes forward peers' etcds to each other on the peering port. This file only
// authenticates those connections; Server.ServeEtcdProxy serves them.
const (
	// A node opens one connection for each peer that a proxy forwards. With
	// shared credentials, nodes are indistinguishable.
	maxProxyConnectionsPerNode = 512
	maxProxyConnections        = 16384
	// proxyRevokedWithin is how long a revoked node's connections may continue.
	proxyRevokedWithin = 2 * time.Second
)

// DialEtcdProxy connects to the etcd proxy of a node of this cluster, at host:port.
// With node credentials, no other node can pose as that one.
func (a *Authenticator) DialEtcdProxy(ctx context.Context, node, endpoint string) (net.Conn, error) {
	own, err := a.pinOwn()
	if err != nil {
		return nil, err
	}
	own.VerifyNode = func(cert *x509.Certificate) error {
		if cert.Subject.CommonName != node {
			return fmt.Errorf("%s is node %.80q, not %s", endpoint, cert.Subject.CommonName, node)
		}
		return a.NodeVerifier(own.Cluster)(cert)
	}
	config := own.TLS(endpoint, a.Now)
	config.ServerName = ProxyServerName(own.Cluster)
	return (&tls.Dialer{Config: config}).DialContext(ctx, "tcp", endpoint)
}

// serveProxy runs Server.ServeEtcdProxy until the node server stops.
func (n *nodeServer) serveProxy(address net.Addr) {
	ctx, cancel := context.WithCancel(context.Background())
	n.proxied = NewQueue(address)
	n.stopProxy = cancel
	if n.ServeEtcdProxy == nil {
		n.proxied.Close()
		return
	}
	n.running.Go(func() {
		defer n.proxied.Close()
		if err := n.ServeEtcdProxy(ctx, n.proxied); err != nil {
			n.Log.Error("stopped forwarding peers' etcds to other nodes", "error", err)
		}
	})
}

// admitProxied takes over a connection for the etcd proxy. Peers are not admitted:
// they must not read other peers' entries.
func (n *nodeServer) admitProxied(conn net.Conn, state *tls.ConnectionState) bool {
	caller, err := n.Auth.identify(state)
	if err != nil || (caller.Node == "" && !caller.HasCAKey) {
		return false
	}
	key := "proxy/" + caller.Node
	limit := maxProxyConnectionsPerNode
	if caller.Node == "" {
		limit = maxProxyConnections
	}
	if !n.countUpTo(key, 1, limit) {
		return false
	}
	closed := make(chan struct{})
	admitted := &admittedConn{caller: caller, Conn: conn, release: sync.OnceFunc(func() {
		close(closed)
		n.countUpTo(key, -1, limit)
	})}
	n.proxied.push(admitted)
	if !caller.HasCAKey {
		go n.closeIfRevoked(admitted, closed, proxyRevokedWithin)
	}
	return true
}
