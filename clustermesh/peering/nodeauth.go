package peering

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"

	"causeway/identity"
	"causeway/identity/pki"
)

// A node without the CA key authenticates with the Ed25519 key in its etcd
// entry, which only it can write. Removing the entry therefore revokes the node
// in its own cluster and in all peers, with no revocation list.

// NodeConfig is an agent's part of a [Config].
type NodeConfig struct {
	// Lookup returns a node of this cluster or of a peer.
	Lookup func(identity.NodeName) (identity.Node, bool)
	// Describe returns the part of the cluster's description that only agents
	// know.
	Describe func(ctx context.Context) Description
	// RingApplied returns when all live nodes of the cluster have these gossip
	// keys and encrypt with the first.
	RingApplied func(ctx context.Context, keys [][]byte) error
	// Credentials is nil if the agent has the CA key.
	Credentials *NodeCredentials
}

// NodeCredentials authenticate an agent that has no CA key.
type NodeCredentials struct {
	ca   *x509.Certificate
	cert tls.Certificate
}

// ErrNoCAKey means that an agent with node credentials was asked for something
// that needs the CA key.
var ErrNoCAKey = errors.New("this node has its own credentials and no CA key")

// NewNodeCredentials returns the credentials of a node. key is the private half
// of its entry's GossipKey, and ca is the cluster's CA certificate.
func NewNodeCredentials(node string, key ed25519.PrivateKey, ca *x509.Certificate) (*NodeCredentials, error) {
	// Only the name and the key are checked.
	template := &x509.Certificate{Subject: pkix.Name{CommonName: node}, NotBefore: ca.NotBefore, NotAfter: ca.NotAfter}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("create the node's certificate: %w", err)
	}
	return &NodeCredentials{ca: ca, cert: tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}}, nil
}

// delegates reports whether this is an agent without the CA key.
func (s *Service) delegates() bool { return s.Node != nil && s.Node.Credentials != nil }

// ownCredentials returns the cluster's CA certificate, and the certificate with
// which this process calls the cluster's other processes.
func (s *Service) ownCredentials() (*x509.Certificate, *tls.Certificate, error) {
	if s.delegates() {
		return s.Node.Credentials.ca, &s.Node.Credentials.cert, nil
	}
	serving, err := s.serverTLS(nil)
	if err != nil {
		return nil, nil, err
	}
	s.trust.mu.Lock()
	defer s.trust.mu.Unlock()
	return s.trust.authority.Cert, &serving.Certificates[0], nil
}

// pinOwn is pinOf for this cluster.
func (s *Service) pinOwn() (pinned, error) {
	ca, cert, err := s.ownCredentials()
	if err != nil {
		return pinned{}, err
	}
	return pinned{cluster: s.Self.Cluster, authority: pki.FingerprintOf(ca), by: "local configuration", cert: cert}, nil
}

// selectTLS is GetConfigForClient for the peering port.
func (s *Service) selectTLS(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	if s.servedByNode(hello.ServerName) {
		return s.localTLS(hello)
	}
	return s.serverTLS(hello)
}

// localTLS accepts any client certificate. The server must call identify.
func (s *Service) localTLS(*tls.ClientHelloInfo) (*tls.Config, error) {
	_, cert, err := s.ownCredentials()
	if err != nil {
		return nil, err
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{*cert}, NextProtos: []string{"h2"}, Time: s.Now,
		ClientAuth: tls.RequestClientCert, SessionTicketsDisabled: true,
	}, nil
}

func (s *Service) lookupNode(name identity.NodeName) (identity.Node, bool) {
	switch {
	case s.holder != nil:
		return s.holder.agents.lookup(name)
	case s.Node != nil:
		return s.Node.Lookup(name)
	}
	return identity.Node{}, false
}

// nodeVerifier returns a check that a certificate has the key of a current node
// of a cluster.
func (s *Service) nodeVerifier(cluster string) func(*x509.Certificate) error {
	return func(cert *x509.Certificate) error {
		name := identity.NodeName{Cluster: cluster, Node: cert.Subject.CommonName}
		key, isEd25519 := cert.PublicKey.(ed25519.PublicKey)
		if n, ok := s.lookupNode(name); !ok || !isEd25519 || !key.Equal(ed25519.PublicKey(n.GossipKey)) {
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

// nodeCaller is the client of a connection that was served with localTLS. Exactly
// one of peer, node and hasCAKey is set, except in the zero value.
type nodeCaller struct {
	cert       *x509.Certificate
	peer, user string
	node       string
	// hasCAKey marks a CA holder, or an agent with shared credentials.
	hasCAKey bool
}

// AuthType implements credentials.AuthInfo.
func (nodeCaller) AuthType() string { return "causeway-node" }

// identify authenticates and authorizes a connection's client. It does not read
// etcd, so that flows remain readable during an outage.
func (s *Service) identify(state *tls.ConnectionState) (c nodeCaller, err error) {
	unknown := refuse(codes.Unauthenticated, Refusal_UNKNOWN, "the request requires a certificate signed by cluster %s",
		s.Self.Cluster)
	if len(state.PeerCertificates) == 0 {
		return c, unknown
	}
	c.cert = state.PeerCertificates[0]
	ca, _, err := s.ownCredentials()
	if err != nil {
		return c, refuse(codes.Unavailable, Refusal_UNKNOWN, "%s", err)
	}
	name := c.cert.Subject.CommonName
	switch _, isNode := c.cert.PublicKey.(ed25519.PublicKey); {
	case isNode:
		c.node = name
	case verifyIssued(c.cert, ca, s.Now()) != nil:
		return c, unknown
	case name == serverName(s.Self.Cluster):
		c.hasCAKey = true
	default:
		c.peer, _ = pki.ClusterOf(name)
		c.user = name
	}
	return c, s.authorize(c)
}

// authorize checks that a caller still has access.
func (s *Service) authorize(c nodeCaller) error {
	switch {
	case c.node != "":
		if err := s.nodeVerifier(s.Self.Cluster)(c.cert); err != nil {
			return refuse(codes.PermissionDenied, Refusal_UNKNOWN, "%s", err)
		}
	case !c.hasCAKey && (c.peer == "" || s.Follows == nil || !s.Follows(c.peer, c.user)):
		return refuse(codes.PermissionDenied, Refusal_UNKNOWN,
			"it is not connected to this cluster; see clustermesh peers")
	case s.Now().After(c.cert.NotAfter):
		return refuse(codes.Unauthenticated, Refusal_UNKNOWN, "the connection's client certificate has expired")
	}
	return nil
}
