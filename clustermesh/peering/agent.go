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
	"net"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/internal/cakey"
	"causeway/clustermesh/peering/nodepoll"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/identity/pki"
)

// NodeConfig is an agent's part of a [Config].
type NodeConfig struct {
	// Lookup returns a node of this cluster or of a peer.
	Lookup func(identity.NodeName) (identity.Node, bool)
	// Members may be nil in a cluster of one node.
	Members func() nodepoll.Members
	// Describe returns the part of the cluster's description that only agents
	// know.
	Describe func(ctx context.Context) Description
	// RingApplied returns when all live nodes of the cluster have these gossip
	// keys and encrypt with the first.
	RingApplied func(ctx context.Context, keys [][]byte) error
	// SealSecret, if not nil, is called with the cluster's secret for sealed gossip.
	SealSecret func(secret []byte)
	// Credentials is nil if the agent has the CA key.
	Credentials *NodeCredentials
}

// NodeCredentials authenticate an agent that has no CA key.
type NodeCredentials struct {
	ca   *x509.Certificate
	cert tls.Certificate
}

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

// keyedAgent is the role of an agent with shared credentials. It reads the CA key
// from etcd, serves the peering API and writes the records.
type keyedAgent struct {
	*cakey.Source
	localNode
	*recordMaintainer
}

func newKeyedAgent(cfg Config) *Service {
	r := &keyedAgent{}
	s := newService(cfg, r)
	r.Source = cakey.New(&s.Env, nil)
	r.localNode = localNode{&s.Config, r, s.holders, s.nodes}
	r.recordMaintainer = newRecordMaintainer(s)
	return s
}

func (r *keyedAgent) run(ctx context.Context, s *Service, listener net.Listener) error {
	port := newPort(s, s.api.services(noPairing{}), nodeServices(s, r.cluster()))
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { return s.holders.watch(ctx) })
	tasks.Go(func() error { return r.Source.Watch(ctx) })
	tasks.Go(func() error { return s.renewer.Run(ctx) })
	tasks.Go(func() error { return s.merger.run(ctx) })
	tasks.Go(func() error { return s.rotator.run(ctx, s.holders) })
	tasks.Go(func() error { return port.Serve(ctx, listener, r.ServerTLS) })
	return tasks.Wait()
}

// Seal does nothing, because agents with the CA key restore records themselves.
func (*keyedAgent) Seal(*records.Peer) {}

// keylessAgent is the role of an agent with node credentials. It passes the
// peering API through to a CA holder, and asks one to update the records.
type keylessAgent struct {
	*NodeCredentials
	localNode
	*holderClient
}

func newKeylessAgent(cfg Config) *Service {
	r := &keylessAgent{NodeCredentials: cfg.Node.Credentials}
	s := newService(cfg, r)
	r.localNode = localNode{&s.Config, r, s.holders, nil} // Only a process with the CA key may ask them.
	r.holderClient = s.holderClient
	return s
}

func (r *keylessAgent) run(ctx context.Context, s *Service, listener net.Listener) error {
	port := newPort(s, noServices, nodeServices(s, r.cluster()))
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { return s.holders.watch(ctx) })
	tasks.Go(func() error { return port.ServePassthrough(ctx, listener, r.dialer) })
	return tasks.Wait()
}

func (*NodeCredentials) Authority(context.Context) (*pki.Authority, error) {
	return nil, castore.ErrNoCAKey
}

func (c *NodeCredentials) Credentials() (*x509.Certificate, *tls.Certificate, error) {
	return c.ca, &c.cert, nil
}

func (*NodeCredentials) ServingCert() *x509.Certificate { return nil }

func (*NodeCredentials) ProofCert() *tls.Certificate { return nil }

func (*NodeCredentials) Seal(*records.Peer) {}

// localNode is an agent's nodeAccess, which its Config provides.
type localNode struct {
	*Config
	keys    keySource
	holders *holderDirectory
	nodes   *nodepoll.Poller
}

func (n localNode) cluster() *localCluster {
	return &localCluster{Config: n.Config, keys: n.keys, holders: n.holders, nodes: n.nodes}
}

func (n localNode) describe(context.Context) (*localCluster, error) { return n.cluster(), nil }

func (n localNode) lookupNode(name identity.NodeName) (identity.Node, bool) {
	if n.Node == nil {
		return identity.Node{}, false
	}
	return n.Node.Lookup(name)
}

func (n localNode) report(_ context.Context, peer string) (Report, error) { return n.Report(peer), nil }

func (n localNode) dialTransit(ctx context.Context, cluster, service, address string) (net.Conn, error) {
	if n.DialTransit == nil {
		return nil, errors.New("this process has no access to transit nodes")
	}
	return n.DialTransit(ctx, cluster, service, address)
}

func (n localNode) awaitRing(ctx context.Context, keys [][]byte) error {
	if n.Node == nil {
		return nil
	}
	return n.Node.RingApplied(ctx, keys)
}

func (localNode) logLocation() string { return "its agent's log" }
