package peering

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/problem"
)

// role is the part of a Service that depends on where the CA key is. It is chosen
// once, by [New] or [NewHolder]. Other components see only one of its parts.
//
//	role          keySource        nodeAccess   maintainer
//	keyedAgent    cakey.Source     localNode    recordMaintainer
//	keylessAgent  NodeCredentials  localNode    holderClient
//	holderRole    cakey.Source     agentClient  recordMaintainer
type role interface {
	keySource
	nodeAccess
	maintainer
	// run serves the peering port and does the role's background work until ctx
	// is done.
	run(ctx context.Context, s *Service, listener net.Listener) error
}

// keySource holds a process's keys.
type keySource interface {
	// Authority returns the CA with its key, or ErrNoCAKey.
	Authority(ctx context.Context) (*pki.Authority, error)
	// Credentials is [nodelink.Authenticator.Credentials].
	Credentials() (ca *x509.Certificate, own *tls.Certificate, err error)
	// ServingCert returns the peering API's certificate, or nil.
	ServingCert() *x509.Certificate
	// ProofCert returns the certificate that proves possession of the CA key to
	// peers, or nil.
	ProofCert() *tls.Certificate
	// Seal sets a record's Seal, if agents' copies of it must be verifiable.
	Seal(p *records.Peer)
}

// nodeAccess provides the data and services that exist only on a node.
type nodeAccess interface {
	// lookupNode is [nodelink.Authenticator.LookupNode].
	lookupNode(name identity.NodeName) (identity.Node, bool)
	// describe returns the cluster's description for one operation, which lasts
	// until ctx is done.
	describe(ctx context.Context) (*localCluster, error)
	// report is Config.Report, and dialTransit is Config.DialTransit.
	report(ctx context.Context, peer string) (Report, error)
	dialTransit(ctx context.Context, cluster, service, address string) (net.Conn, error)
	// awaitRing is NodeConfig.RingApplied.
	awaitRing(ctx context.Context, keys [][]byte) error
	// logLocation names this process's log in an error for a peer.
	logLocation() string
}

// maintainer keeps the peer records current. Its first methods implement the
// Service methods of the same names.
type maintainer interface {
	renew(ctx context.Context, name string) error
	relocate(ctx context.Context, name string) error
	settle(ctx context.Context, known records.Peer, now identity.ClusterInfo) error
	restore(ctx context.Context, peers []records.Peer) error
	problems() problem.List
	changeKeys(ctx context.Context, change gossip.KeyChange) error
	repairKeys(ctx context.Context, peer string) error
	// restoreIntent merges a copy into etcd. One that is not accepted never will be.
	restoreIntent(ctx context.Context, i peerstore.StoredIntent) (accepted bool, err error)
	// handleRejection acts on the result of a call to p, if it shows that the
	// record is outdated.
	handleRejection(ctx context.Context, p records.Peer, err error)
	// checkUndeclared rejects a disconnect that a declaration would undo.
	checkUndeclared(ctx context.Context, peer string) error
}
