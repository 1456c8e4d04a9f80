package peers

import (
	"context"
	"crypto/x509"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"causeway/agent/internal/tunnels"
	"causeway/clustermesh"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/scope"
	"causeway/kvstore"
	"causeway/observe/api"
	"causeway/tunnel/transit"
)

// Config holds the settings and dependencies of Peers.
type Config struct {
	Self     identity.NodeName
	Channels *Channels
	Tables   *table.Tables
	Refusals *table.Refusals
	Claims   *clustermesh.Claims
	// Dir is where peer records are persisted, in one subdirectory per peer.
	Dir string
	// Quota is the maximum number of entries accepted from a peer.
	Quota int
	// MeshPort is the inter-cluster gossip port.
	MeshPort uint16
	// Endpoints are the local etcd's endpoints. CAFile, CertFile and KeyFile are
	// this node's credentials for it.
	Endpoints                 []string
	CAFile, CertFile, KeyFile string
	// RenewOwn, if not nil, renews those credentials when they are due, or now.
	// Otherwise the agent signs them with the CA key.
	RenewOwn func(ctx context.Context, now bool) error
	// TryCert, if not nil, reads from the local etcd with a new client certificate.
	TryCert func(ctx context.Context, pair pki.Pair) error
	// DialProxy connects to a node that forwards peers' etcds, at host:port.
	DialProxy func(ctx context.Context, node, address string) (net.Conn, error)
	// Dial, if not nil, opens the connections that probe a peer's TCP ports.
	Dial peering.DialFunc
	// OpenStore, if not nil, replaces the etcd client of a channel.
	OpenStore func(*Channel) kvstore.Store
	// Follow returns a Follower that syncs a channel into the tables.
	Follow func(ctx context.Context, c *Channel) *clustermesh.Follower
	// Guard, if not nil, applies a peer's export scope before its nodes are added.
	Guard func(table.Peer) error
	// Changed is called when the set of peers changes.
	Changed func()
	// Aliased is called with the IDs of the peers whose pods have alias IPs.
	Aliased func(ids []int)
	// Networks returns the non-mesh networks that this node sees in use.
	Networks func() ([]addressplan.Network, error)
	// Attached, if not nil, returns the networks of a joined host, which no peer may hide.
	Attached func() ([]netip.Prefix, error)
	// Interfaces may be nil. SubnetsChanged is called when Claims has other subnets.
	Interfaces     func() (Interfaces, error)
	SubnetsChanged func()
	// CheckNodes probes each node of a cluster, and returns a cause if some do not
	// respond. It may be nil.
	CheckNodes func(ctx context.Context, cluster string) (detail, cause string)
	// StoreDialer returns the dialer for a peer's etcd. Nil dials directly.
	StoreDialer func(records.Peer) peering.DialFunc
	// TransitStatus describes the link to a transit peer, and OwnTransit returns
	// this cluster's transit addresses. Both are called only for transit peers.
	TransitStatus func(cluster string) transit.PeerStatus
	OwnTransit    func() []string
	// DynamicAddress is true if the node's IP may have changed since its last run.
	DynamicAddress bool
	// RTT returns the RTT to a peer, or 0 if it is unknown. It may be nil.
	RTT func(cluster string) time.Duration

	// WatchAccess is [peering.Decisions.WatchAccess]. If it is nil, the records apply as
	// they are stored.
	WatchAccess func(ctx context.Context, saved []byte, save func([]byte), applied ...records.Peer) <-chan records.Peers
	// SetScopes, if not nil, is [gossip.Gossip.SetScopes].
	SetScopes func(exports map[string]scope.Namespaces)

	Gossip  Gossip
	Peering Peering
	Links   Links
	Ports   *tunnels.Ports
	Now     func() time.Time
	Log     *slog.Logger
}

func (cfg *Config) rttTo(cluster string) time.Duration {
	if cfg.RTT == nil {
		return 0
	}
	return cfg.RTT(cluster)
}

// Gossip provides liveness information.
type Gossip interface {
	SetPeers(clusters []string)
	Overview() gossip.Overview
	Probe(ctx context.Context, to netip.AddrPort) (time.Duration, error)
}

// Peering provides the inter-cluster API and the peer records.
type Peering interface {
	Ask(ctx context.Context, peer records.Peer) (peering.Report, error)
	AskChecks(ctx context.Context, peer records.Peer, report func(peercheck.Check)) error
	Renew(ctx context.Context, cluster string) error
	Relocate(ctx context.Context, name string) error
	Restore(ctx context.Context, lost []records.Peer) error
	Settle(ctx context.Context, known records.Peer, now identity.ClusterInfo) error
	Authority(ctx context.Context) (*pki.Authority, error)
	ServingCert() *x509.Certificate
}

// Links monitors the data paths to peers.
type Links interface {
	// Open watches the path to a cluster until Close.
	Open(cluster string)
	Close(cluster string)
	// Path returns the state of the path. If gossips is true, a failure message
	// adds that other traffic reaches the peer.
	Path(cluster string, gossips bool) api.Path
	NodesToAsk(cluster string) []identity.Node
	// Ask probes between node addresses, and AskPods between pod network
	// addresses. The error matches os.ErrDeadlineExceeded if there is no reply.
	Ask(ctx context.Context, node identity.Node, timeout time.Duration) (time.Duration, error)
	AskPods(ctx context.Context, node identity.Node, timeout time.Duration) (time.Duration, error)
	// Measure returns the path MTU for pod traffic in bytes, and a larger packet
	// size that should have been delivered but was not, or 0.
	Measure(ctx context.Context, nodes []identity.Node, timeout time.Duration) (through, lost int, err error)
}
