package peers

import (
	"context"
	"crypto/x509"
	"log/slog"
	"net/netip"
	"time"

	"causeway/agent/api"
	"causeway/agent/tunnels"
	"causeway/clustermesh"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/identity/pki"
)

// Config is what following peers needs of the rest of the agent.
type Config struct {
	Self     identity.NodeName
	Channels *Channels
	Tables   *table.Tables
	Refusals *table.Refusals
	Claims   *clustermesh.Claims
	// Dir keeps what the records say, a directory for each peer.
	Dir string
	// Quota is how many entries of a peer are taken.
	Quota int
	// MeshPort is gossip's between clusters.
	MeshPort uint16
	// Endpoints are those of the own store, and CAFile, CertFile and KeyFile
	// this node's for it.
	Endpoints                 []string
	CAFile, CertFile, KeyFile string
	// Follow returns what follows a channel into the tables.
	Follow func(ctx context.Context, c *Channel) *clustermesh.Follower
	// Changed is called when who is a peer has changed.
	Changed func()
	// Aliased is told the IDs of the peers whose pods have local names.
	Aliased func(ids []int)
	// Networks returns what is in use outside of the mesh, as this node sees it.
	Networks func() ([]peering.Network, error)

	Gossip  Gossip
	Peering Peering
	Links   Links
	Ports   *tunnels.Ports
	Now     func() time.Time
	Log     *slog.Logger
}

// Gossip is what tells who is alive.
type Gossip interface {
	SetPeers(clusters []string)
	Overview() gossip.Overview
	Probe(ctx context.Context, to netip.AddrPort) (time.Duration, error)
}

// Peering is the API between clusters, and the records of peers.
type Peering interface {
	Ask(ctx context.Context, peer peering.Peer) (peering.Report, error)
	AskChecks(ctx context.Context, peer peering.Peer, report func(peering.Check)) error
	Renew(ctx context.Context, cluster string) error
	Relocate(ctx context.Context, name string) error
	Restore(ctx context.Context, lost []peering.Peer) error
	Settle(ctx context.Context, known peering.Peer, now identity.ClusterInfo) error
	Authority(ctx context.Context) (*pki.Authority, error)
	ServingCert() *x509.Certificate
}

// Links are the data paths to peers.
type Links interface {
	// Open watches the path to a cluster until Close.
	Open(cluster string)
	Close(cluster string)
	// Path says how it is. If something else gets through, that is worth a word.
	Path(cluster string, gossips bool) api.Path
	NodesToAsk(cluster string) []identity.Node
	// Ask sends an echo from node to node, and AskPods from pod to pod. The
	// error is os.ErrDeadlineExceeded if there is no answer.
	Ask(ctx context.Context, node identity.Node, timeout time.Duration) (time.Duration, error)
	AskPods(ctx context.Context, node identity.Node, timeout time.Duration) (time.Duration, error)
	// Measure returns the largest packet of pods that gets through, in bytes,
	// and a larger one that should and does not; 0 if there is none.
	Measure(ctx context.Context, nodes []identity.Node, timeout time.Duration) (through, lost int, err error)
}
