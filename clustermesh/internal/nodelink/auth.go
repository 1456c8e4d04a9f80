package nodelink

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"causeway/identity"
	"causeway/identity/pki"
)

// A node without the CA key authenticates with the Ed25519 key in its etcd
// entry, which only it can write. Removing the entry therefore revokes the node
// in its own cluster and in all peers, with no revocation list.

// Authenticator holds a process's identity in its cluster, and decides which
// clients may use the node server, the etcd proxy and a CA holder's port.
type Authenticator struct {
	Self identity.NodeName
	// Credentials returns the cluster's CA certificate, and the certificate that
	// this process presents to the cluster's other processes.
	Credentials func() (ca *x509.Certificate, own *tls.Certificate, err error)
	// LookupNode returns a current node of this cluster or of a peer.
	LookupNode func(identity.NodeName) (identity.Node, bool)
	// Follows reports whether a peer is connected as this user.
	Follows func(cluster, user string) bool
	Now     func() time.Time
}

// pinOwn returns the pin for servers that have this cluster's CA key.
func (a *Authenticator) pinOwn() (Pin, error) {
	ca, cert, err := a.Credentials()
	if err != nil {
		return Pin{}, err
	}
	return Pin{Cluster: a.Self.Cluster, CA: pki.FingerprintOf(ca), Source: "local configuration", Cert: cert}, nil
}

// PinOwnNodes returns the pin for the node server of any of this cluster's agents.
func (a *Authenticator) PinOwnNodes() (Pin, error) {
	own, err := a.pinOwn()
	if err != nil {
		return Pin{}, err
	}
	own.NodeServer, own.VerifyNode = true, a.NodeVerifier(own.Cluster)
	return own, nil
}

// localTLS accepts any client certificate. The server must call identify.
func (a *Authenticator) localTLS(*tls.ClientHelloInfo) (*tls.Config, error) {
	_, cert, err := a.Credentials()
	if err != nil {
		return nil, err
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{*cert}, NextProtos: []string{"h2"}, Time: a.Now,
		ClientAuth: tls.RequestClientCert, SessionTicketsDisabled: true,
	}, nil
}

// NodeVerifier returns a check that a certificate has the key of a current node
// of a cluster.
func (a *Authenticator) NodeVerifier(cluster string) func(*x509.Certificate) error {
	return func(cert *x509.Certificate) error {
		name := identity.NodeName{Cluster: cluster, Node: cert.Subject.CommonName}
		key, isEd25519 := cert.PublicKey.(ed25519.PublicKey)
		if n, ok := a.LookupNode(name); !ok || !isEd25519 || !key.Equal(ed25519.PublicKey(n.GossipKey)) {
			return fmt.Errorf("%.80q is not a node of cluster %s: it was revoked, or has not registered yet",
				name.Node, cluster)
		}
		return nil
	}
}

// verifyIssued checks that ca has signed a client certificate.
func verifyIssued(leaf, ca *x509.Certificate, now time.Time) error {
	roots := x509.NewCertPool()
	roots.AddCert(ca)
	_, err := leaf.Verify(x509.VerifyOptions{
		Roots: roots, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	})
	return err
}

// Caller is the client of a connection that was served with localTLS. Exactly
// one of Peer, Node and HasCAKey is set, except in the zero value.
type Caller struct {
	cert       *x509.Certificate
	Peer, User string
	Node       string
	// HasCAKey marks a CA holder, or an agent with shared credentials.
	HasCAKey bool
}

// AuthType implements credentials.AuthInfo.
func (Caller) AuthType() string { return "causeway-node" }

// identify authenticates and authorizes a connection's client. It does not read
// etcd, so that flows remain readable during an outage.
func (a *Authenticator) identify(state *tls.ConnectionState) (c Caller, err error) {
	unknown := status.Errorf(codes.Unauthenticated, "the request requires a certificate signed by cluster %s",
		a.Self.Cluster)
	if len(state.PeerCertificates) == 0 {
		return c, unknown
	}
	c.cert = state.PeerCertificates[0]
	ca, _, err := a.Credentials()
	if err != nil {
		return c, status.Errorf(codes.Unavailable, "%s", err)
	}
	name := c.cert.Subject.CommonName
	switch _, isNode := c.cert.PublicKey.(ed25519.PublicKey); {
	case isNode:
		c.Node = name
	case verifyIssued(c.cert, ca, a.Now()) != nil:
		return c, unknown
	case name == ServerName(a.Self.Cluster):
		c.HasCAKey = true
	default:
		c.Peer, _ = pki.ClusterOf(name)
		c.User = name
	}
	return c, a.Authorize(c)
}

// Authorize checks that a caller still has access. Its error is a gRPC status.
func (a *Authenticator) Authorize(c Caller) error {
	switch {
	case c.Node != "":
		if err := a.NodeVerifier(a.Self.Cluster)(c.cert); err != nil {
			return status.Errorf(codes.PermissionDenied, "%s", err)
		}
	case !c.HasCAKey && (c.Peer == "" || !a.Follows(c.Peer, c.User)):
		return status.Errorf(codes.PermissionDenied,
			"it is not connected to this cluster; see clustermesh peers")
	case a.Now().After(c.cert.NotAfter):
		return status.Errorf(codes.Unauthenticated, "the connection's client certificate has expired")
	}
	return nil
}

// CallerOf returns the client of a request to the node server or to a CA
// holder's port, and otherwise the zero value.
func CallerOf(ctx context.Context) (c Caller) {
	if from, ok := peer.FromContext(ctx); ok {
		c, _ = from.AuthInfo.(Caller)
	}
	return c
}

// RemoteAddr returns the client address of the request in ctx.
func RemoteAddr(ctx context.Context) net.Addr {
	if from, ok := peer.FromContext(ctx); ok {
		return from.Addr
	}
	return &net.TCPAddr{}
}

// TLSState returns the TLS state of a request to the peering API. It is empty on
// the node server.
func TLSState(ctx context.Context) *tls.ConnectionState {
	if from, ok := peer.FromContext(ctx); ok {
		if info, ok := from.AuthInfo.(credentials.TLSInfo); ok {
			return &info.State
		}
	}
	return &tls.ConnectionState{}
}
