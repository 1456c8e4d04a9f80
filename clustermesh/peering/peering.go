// Package peering connects clusters. It implements join tokens, the
// inter-cluster API and peer records. Each cluster stores its peer records
// (records.go) in its own etcd, and beside them the scopes and disconnects that
// outlive a connection (intentrules.go).
//
// A [Service] has one of three roles (role.go). With shared credentials, every
// agent has the CA key and does all the work itself. With node credentials, only
// a [Holder] has the key. An agent then passes the API's connections through to
// it, and serves only node-local requests. The transport is in package nodelink.
package peering

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/clusterlabels"
	"causeway/internal/intent"
	"causeway/internal/ports"
	"causeway/internal/scope"
	"causeway/kvstore"
	"causeway/tunnel/transit"
)

// Protocol is the peering API version. Clusters with different versions reject
// each other.
const Protocol = 1

// DefaultPort is the default TCP port of the peering API on every node.
const DefaultPort = ports.Peering

// DefaultTTL is the default token lifetime.
const DefaultTTL = 15 * time.Minute

// State is the connection state in a peer's record.
type State string

const (
	// Joining means that certificates have been exchanged but connectivity is
	// not yet verified in both directions. The peer's services receive no
	// traffic.
	Joining State = "joining"
	// Connected means that a round trip has succeeded in both directions.
	Connected State = "connected"
	// Left means that the peer has disconnected this cluster. The record
	// remains visible to operators until the peer is disconnected locally or
	// reconnected.
	Left State = "left"
)

// Peer is the record of a connected cluster. It is stored in the local etcd,
// where only local agents can read it.
type Peer struct {
	// Cluster is the peer's description at connection time, updated with its
	// latest CIDRs. Its ID is the peer's local ID; see [Peer.RealID].
	Cluster identity.ClusterInfo `json:"cluster"`
	State   State                `json:"state"`
	// IDAlias is fixed for the life of the connection.
	IDAlias identity.IDAlias `json:"idAlias,omitzero"`
	// Since is when the peer entered its current state.
	Since time.Time `json:"since"`
	// StoreEndpoints lists the peer's etcd endpoints, and Endpoints its peering
	// API endpoints (host:port).
	StoreEndpoints []string `json:"storeEndpoints"`
	Endpoints      []string `json:"endpoints"`
	// Path is how the clusters reach each other. It is empty for the direct path.
	Path identity.Path `json:"path,omitempty"`
	// StoreNames lists hosts, one of which the certificate of the peer's etcd must
	// cover. It is set on indirect paths, where the dialed address need not be in it.
	StoreNames []string `json:"storeNames,omitempty"`
	// Transit is set if the path is transit, until the peer has left.
	Transit *Transit `json:"transit,omitempty"`
	// Relay is whether this cluster is a hub for the peer. If it is nil, the
	// agents' configuration decides. See [Peer.Relays].
	Relay *bool `json:"relay,omitempty"`
	// Change is set while the path is being changed. Agents apply [Peer.At].
	Change *PathChange `json:"change,omitempty"`
	// Authority is the peer's CA certificate. Cert is the client certificate
	// that it issued to this cluster, and Key is the matching private key. All
	// are PEM-encoded.
	Authority string `json:"authority"`
	Cert      string `json:"cert"`
	Key       string `json:"key"`
	// Previous is the certificate that the last renewal replaced. It is used again if
	// the clocks turn out to have been ahead.
	Previous *PreviousCert `json:"previous,omitempty"`
	// User is the peer's user in the local etcd.
	User string `json:"user"`
	// UserExpires is the expiry time of the latest certificate issued to the
	// peer for User.
	UserExpires time.Time `json:"userExpires"`
	// Isolated is true if either cluster opted out of connecting to the other's
	// peers. Neither then introduces its peers.
	Isolated bool `json:"isolated,omitempty"`
	// Doubted is true if the peer said that it runs 0.6.0, which gains it nothing; see [Peer.Limits06].
	Doubted bool `json:"doubted,omitempty"`
	// Scope is what this cluster exports to the peer and imports from it. The
	// peer's own record has the scope of the other side.
	Scope scope.Scope `json:"scope,omitzero"`
	// Labels are those that this cluster has assigned to the peer.
	Labels clusterlabels.ClusterLabels `json:"labels,omitempty"`
	// Asked is set while the peer is joining. The other directions of Scope are
	// inherited from an earlier connection.
	Asked *intent.Directions `json:"asked,omitempty"`
	// Declared is true if a Peering resource manages the connection. It only selects
	// the advice in messages.
	Declared bool `json:"declared,omitempty"`
	// Aliases covers the peer's CIDRs that cannot be used here as they are.
	// AliasesSum is a checksum showing that an agent allocated them.
	Aliases    identity.Aliases `json:"aliases,omitempty"`
	AliasesSum string           `json:"aliasesSum,omitempty"`
	// RealIPs is not in the checksum.
	RealIPs identity.RealIPs `json:"realIPs,omitzero"`

	// Restricted is true if the peer has node credentials. User then only reads:
	// every other call needs a proof that the caller has the peer's CA key.
	Restricted bool `json:"restricted,omitempty"`
	// FirstUser is the connection's original User, if that has been replaced.
	FirstUser string `json:"firstUser,omitempty"`

	// The remaining fields are set only in a cluster with node credentials.

	// Access is the access that the peer grants to Cert.
	Access Access `json:"access,omitempty"`
	// Exposed is when a node that knows Key was revoked. It is cleared once the
	// peer has replaced the certificate and its user.
	Exposed time.Time `json:"exposed,omitzero"`
	// Seal authenticates the record when an agent returns its copy.
	Seal string `json:"seal,omitempty"`
}

// PreviousCert is a former Cert and Key of a [Peer].
type PreviousCert struct {
	Cert string `json:"cert"`
	Key  string `json:"key"`
}

// Connection identifies the connection to the peer. It changes only when the
// clusters are connected again.
func (p *Peer) Connection() string { return cmp.Or(p.FirstUser, p.User) }

// Name returns the peer's cluster name.
func (p *Peer) Name() string { return p.Cluster.Name }

// Outcome is the result of a check.
type Outcome string

const (
	OK      Outcome = "ok"
	Failed  Outcome = "failed"
	Skipped Outcome = "skipped" // an earlier check failed, or the check does not apply
)

// Check is one connectivity check between two clusters.
type Check struct {
	// Name identifies the check. It is one of the Check… constants.
	Name string `json:"name"`
	// From and To are the source and destination clusters.
	From string `json:"from"`
	To   string `json:"to"`
	// Target is the probed endpoint, such as "172.29.2.2:2379/tcp".
	Target  string  `json:"target,omitempty"`
	Outcome Outcome `json:"outcome"`
	// Detail is a short result, such as "TLS 1.3, valid until …", or the error.
	// For a failed check, Cause gives the likely reason and the fix.
	Detail string        `json:"detail,omitempty"`
	Cause  string        `json:"cause,omitempty"`
	Took   time.Duration `json:"took"`
	// Code classifies a failure, as [CheckCode] does. It is not sent to peers.
	Code string `json:"code,omitempty"`
}

// Check names, in dependency order.
const (
	// CheckTransitPort is a guest's access to the transit port, and CheckTransit
	// the links between connected clusters.
	CheckTransitPort = "transit port"
	CheckTransit     = "transit link"
	// CheckPath and CheckTransitUDP run only during a path change.
	CheckPath       = "new path"
	CheckTransitUDP = "transit UDP"

	CheckName      = "name resolution"
	CheckTCP       = "TCP"
	CheckTLS       = "TLS and chain"
	CheckClock     = "clock"
	CheckAPI       = "peering API"
	CheckStore     = "etcd read"
	CheckGossipTCP = "gossip TCP"
	CheckGossipUDP = "gossip UDP"
	CheckTunnel    = "tunnel UDP"
	CheckWireGuard = "WireGuard UDP" // replaces the tunnel check if the clusters encrypt
	CheckMTU       = "path MTU"
	CheckPods      = "pod to pod"
)

// Stage is a phase of Connect.
type Stage string

const (
	StagePreflight Stage = "preflight" // nothing is written yet
	StagePlan      Stage = "plan"      // describes the planned changes
	StageJoin      Stage = "join"      // certificates are exchanged
	StageVerify    Stage = "verify"    // packets are sent both ways
	// StageRenumber means that the local cluster is switching to a new ID and
	// its agents are restarting. Retry with the same token, which has not been
	// consumed.
	StageRenumber Stage = "renumber"
	StageDone     Stage = "done"
	StageUndo     Stage = "undo" // changes are rolled back after a failure
)

// Event is a progress update from Connect.
type Event struct {
	Stage Stage `json:"stage"`
	// Peer is the cluster that the event concerns, or empty if not yet known.
	Peer  string        `json:"peer,omitempty"`
	Check *Check        `json:"check,omitempty"`
	Text  string        `json:"text,omitempty"`
	At    time.Duration `json:"at"` // time since Connect started
	// Notice marks a Text that even a summary should show.
	Notice bool `json:"notice,omitempty"`
	// Path is set with StageDone.
	Path PathChoice `json:"path,omitempty"`
	// Repaired is set with StageDone if an existing connection got new addresses. The
	// token is then unused.
	Repaired bool `json:"repaired,omitempty"`
}

// Report is an agent's view of a peer connection, sent to the peer for display.
type Report struct {
	At time.Time // by the reporting node's clock
	// Node identifies the reporting node and its cluster.
	Node identity.NodeName
	// Problems lists the connection problems that the node sees, one sentence
	// each.
	Problems []string
	// Code is the agent API's code for the first of Problems, if it has one.
	Code string
	// RTT is the round-trip time of the latest probe between the two pod
	// networks, or 0 if there was no recent response. Last is the time since
	// that response, and Loss is the percentage of recent probes lost. MTU is
	// the path MTU for pod packets.
	RTT  time.Duration
	Last time.Duration
	Loss float64
	MTU  int
	// State is the requesting cluster's state in the reporting cluster's
	// records.
	State State
	// GossipKeys has the fingerprints of the node's gossip keys, primary key first.
	GossipKeys []string
	// Transport is the current transport to a transit peer. It is not sent to
	// the peer.
	Transport string
}

// Administrator creates and removes users in the local etcd. It is implemented
// by etcd.Access.
type Administrator interface {
	GrantRead(ctx context.Context, user, prefix string) error
	Revoke(ctx context.Context, user string) error
	Close() error
}

// Config configures peering on a node. Its functions may be called concurrently
// and at any time.
type Config struct {
	Env
	// Mesh is the mesh name. Tokens from other meshes are rejected.
	Mesh string
	// Cluster returns the local cluster's description.
	Cluster func() identity.ClusterInfo
	// Aliases is the pool from which alias CIDRs are allocated. The default is
	// DefaultAliases. Networks, if not nil, returns the CIDRs that aliases must
	// not overlap.
	Aliases  []netip.Prefix
	Networks func() ([]Network, error)
	// Reached, if not nil, returns addresses in the CIDRs that this node has exchanged
	// traffic with outside the mesh.
	Reached func(within []netip.Prefix) []Network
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
	// set by [PublishTransit].
	Exposure         func(ctx context.Context) Exposure
	TransitEndpoints []string
	// Dial opens direct connections to nodes and peers. The default is etcd.NewDialer's.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// DialTransit opens a stream to ServiceStore or ServiceAPI of a transit peer,
	// preferably to the server at address.
	DialTransit func(ctx context.Context, cluster, service, address string) (net.Conn, error)
	// TransitProxy, if not nil, returns the HTTP proxy for peers' transit ports, or nil.
	TransitProxy func() *transit.Proxy
	// Known returns additional candidate addresses (host:port) for a peer's
	// API, taken from its node entries in etcd.
	Known func(cluster string) []string
	// Administer connects to the local etcd as root, with a certificate issued
	// by the CA.
	Administer func(ctx context.Context, authority *pki.Authority) (Administrator, error)
	// Ring returns the mesh's gossip keyring, whose At is 0 until the cluster's
	// nodes agree on it. Adopt switches to the keys of the mesh being joined.
	Ring  func() gossip.Ring
	Adopt func(ctx context.Context, keys [][]byte) error
	// Verify runs all connectivity checks from this node to a peer and reports
	// each as it completes. With wait, it retries until all pass or ctx is
	// done. The error names the first failed check. With wait and a record that
	// has a Change, it runs the checks of the change's phase on the new path.
	Verify func(ctx context.Context, peer Peer, wait bool, report func(Check)) error
	// Report returns this node's view of a peer connection, without running new
	// checks.
	Report func(peer string) Report
	// Applied returns what this node enforces for a peer.
	Applied func(peer string) Applied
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

// ErrLeft means that a peer has disconnected this cluster.
var ErrLeft = errors.New("peer left")

// Env is what all parts of a process have in common. They share one by pointer, so its
// owner may complete it until they run.
type Env struct {
	Self identity.NodeName
	// Store is the local etcd.
	Store kvstore.Store
	// Now returns the current time. The default is time.Now.
	Now func() time.Time
	Log *slog.Logger
}
