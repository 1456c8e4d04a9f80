package peering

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
// authenticates those connections; Config.ServeEtcdProxy serves them.
const (
	// A node opens one connection for each peer that a proxy forwards. With
	// shared credentials, nodes are indistinguishable.
	maxProxyConnectionsPerNode = 512
	maxProxyConnections        = 16384
	// proxyRevokedWithin is how long a revoked node's connections may continue.
	proxyRevokedWithin = 2 * time.Second
)

// proxyServerName is the TLS server name that selects a node's etcd proxy.
func proxyServerName(cluster string) string { return "etcd." + serverName(cluster) }

// servedByNode reports whether the agent itself serves a TLS server name.
func (s *Service) servedByNode(name string) bool {
	return name == flowServerName(s.Self.Cluster) || name == proxyServerName(s.Self.Cluster)
}

// DialEtcdProxy connects to the etcd proxy of a node of this cluster, at host:port.
// With node credentials, no other node can pose as that one.
func (s *Service) DialEtcdProxy(ctx context.Context, node, endpoint string) (net.Conn, error) {
	own, err := s.pinOwn()
	if err != nil {
		return nil, err
	}
	own.isNode = func(cert *x509.Certificate) error {
		if cert.Subject.CommonName != node {
			return fmt.Errorf("%s is node %.80q, not %s", endpoint, cert.Subject.CommonName, node)
		}
		return s.nodeVerifier(own.cluster)(cert)
	}
	config := own.tls(endpoint, s.Now)
	config.ServerName = proxyServerName(own.cluster)
	return (&tls.Dialer{Config: config}).DialContext(ctx, "tcp", endpoint)
}

// serveProxy runs Config.ServeEtcdProxy until the node server stops.
func (n *nodeServer) serveProxy(address net.Addr) {
	ctx, cancel := context.WithCancel(context.Background())
	n.proxied, n.stopProxy = newConnQueue(address), cancel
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
	caller, err := n.identify(state)
	if err != nil || caller.node == "" && !caller.hasCAKey {
		return false
	}
	key, limit := "proxy/"+caller.node, maxProxyConnectionsPerNode
	if caller.node == "" {
		limit = maxProxyConnections
	}
	if !n.countUpTo(key, 1, limit) {
		return false
	}
	closed := make(chan struct{})
	admitted := &admittedConn{caller: caller, limitedConn: limitedConn{Conn: conn, release: sync.OnceFunc(func() {
		close(closed)
		n.countUpTo(key, -1, limit)
	})}}
	n.proxied.push(admitted)
	if !caller.hasCAKey {
		go n.closeIfRevoked(admitted, closed, proxyRevokedWithin)
	}
	return true
}
