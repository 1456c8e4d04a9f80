package peering

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/internal/process"
	"causeway/clustermesh/peering/nodepoll"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/tunnel/transit"
)

// Config configures peering on a node. Its functions may be called concurrently
// and at any time.
type Config struct {
	process.Env
	// Mesh is the mesh name. Tokens from other meshes are rejected.
	Mesh string
	// Cluster returns the local cluster's description.
	Cluster func() identity.ClusterInfo
	// Aliases is the pool from which alias CIDRs are allocated. The default is
	// DefaultAliases. Networks, if not nil, returns the CIDRs that aliases must
	// not overlap.
	Aliases  []netip.Prefix
	Networks func() ([]addressplan.Network, error)
	// Reached, if not nil, returns addresses in the CIDRs that this node has exchanged
	// traffic with outside the mesh.
	Reached func(within []netip.Prefix) []addressplan.Network
	// Requires lists the capabilities that a peer must have.
	Requires []string
	// StoreEndpoints lists the local etcd endpoints advertised to peers.
	// Address is this node's peering API address. Endpoints lists the API
	// addresses of the cluster's live nodes, this node first.
	StoreEndpoints []string
	// Resolve, if not nil, translates StoreEndpoints each time they are
	// advertised, because their host names may resolve only inside this
	// cluster.
	Resolve   func(ctx context.Context, endpoints []string) ([]string, error)
	Address   netip.AddrPort
	Endpoints func() []string
	// Exposure, if not nil, describes the cluster for indirect paths. Its
	// Transit is ignored in favor of TransitEndpoints, or else the addresses
	// set by [tokens.PublishTransit].
	Exposure         func(ctx context.Context) preflight.Exposure
	TransitEndpoints []string
	// Dial opens direct connections to nodes and peers. The default is etcd.NewDialer's.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// DialTransit opens a stream to the service "etcd" or "peering" of a transit
	// peer, preferably to the server at address.
	DialTransit func(ctx context.Context, cluster, service, address string) (net.Conn, error)
	// TransitProxy, if not nil, returns the HTTP proxy for peers' transit ports, or nil.
	TransitProxy func() *transit.Proxy
	// Known returns additional candidate addresses (host:port) for a peer's
	// API, taken from its node entries in etcd.
	Known func(cluster string) []string
	// Administer connects to the local etcd as root, with a certificate issued
	// by the CA.
	Administer func(ctx context.Context, authority *pki.Authority) (peerstore.Administrator, error)
	// Ring returns the mesh's gossip keyring, whose At is 0 until the cluster's
	// nodes agree on it. Adopt switches to the keys of the mesh being joined.
	Ring  func() gossip.Ring
	Adopt func(ctx context.Context, keys [][]byte) error
	// Verify runs all connectivity checks from this node to a peer and reports
	// each as it completes. With wait, it retries until all pass or ctx is
	// done. The error names the first failed check. With wait and a record that
	// has a Change, it runs the checks of the change's phase on the new path.
	Verify func(ctx context.Context, peer records.Peer, wait bool, report func(peercheck.Check)) error
	// Report returns this node's view of a peer connection, without running new
	// checks.
	Report func(peer string) Report
	// Applied returns what this node enforces for a peer.
	Applied func(peer string) records.Applied
	// ProbedRTT, if not nil, returns the RTT of the node's probes of a peer, or 0.
	// Timeouts grow with it.
	ProbedRTT func(peer string) time.Duration
	// AnswerPolicy handles a peer's network policy query.
	AnswerPolicy func(ctx context.Context, peer string, question []byte) ([]byte, error)
	// ServeEtcdProxy, if set, serves the connections on which other nodes of this
	// cluster read peers' etcds, until ctx is done.
	ServeEtcdProxy func(ctx context.Context, l net.Listener) error
	// AnswerFlows handles a flow request of a peer, or of one of this cluster's
	// agents if peer is empty. It passes each item of the response to send. Only
	// the peers that Follows confirms are served.
	AnswerFlows func(ctx context.Context, peer string, request []byte, send func(item []byte) error) error
	// Forgotten waits until a disconnected cluster's state has been removed
	// from this node.
	Forgotten func(ctx context.Context, cluster string) error
	// Renumber assigns the local cluster an ID that is unused in the mesh it is
	// joining. It is nil if the ID is fixed by configuration.
	Renumber func(ctx context.Context, id identity.ClusterID) error
	// Follows reports whether this node still watches a peer through the
	// connection identified by user. If so, a missing record is not treated as
	// a disconnect, because etcd may have lost it. Nil is equivalent to
	// returning false.
	Follows func(cluster, user string) bool
	// Node lets a Holder and other nodes call this agent. It may be nil in a
	// cluster that has neither a Holder nor peers with node credentials.
	Node *NodeConfig
	// TransitChanged, if not nil, is called when [Service.TransitGuests] changes.
	TransitChanged func()
}

// transitProxy returns the HTTP proxy for transit ports, or nil.
func (c *Config) transitProxy() *transit.Proxy {
	if c.TransitProxy == nil {
		return nil
	}
	return c.TransitProxy()
}

func (c *Config) known(cluster string) []string {
	if c.Known == nil {
		return nil
	}
	return c.Known(cluster)
}

func (c *Config) probedRTT(peer string) time.Duration {
	if c.ProbedRTT == nil {
		return 0
	}
	return c.ProbedRTT(peer)
}

// transitProxyOf returns the HTTP proxy that the cluster's agents use, or nil. A CA
// holder has no setting of its own.
func transitProxyOf(ctx context.Context, node nodeAccess) (*transit.Proxy, error) {
	local, err := node.describe(ctx)
	if errors.Is(err, errNoAgent) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return local.transitProxy(), nil
}

func (c *Config) members() nodepoll.Members {
	if c.Node == nil || c.Node.Members == nil {
		return nodepoll.Members{}
	}
	return c.Node.Members()
}

// DialFunc connects to a host:port.
type DialFunc = peernet.DialFunc
