package server

import (
	"context"
	"net/http"
	"time"

	"github.com/cilium/statedb"
	dto "github.com/prometheus/client_model/go"

	"causeway/agent/internal/peers"
	"causeway/clustermesh/ca/caholder"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/tokens"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/problem"
	"causeway/internal/scope"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/policy"
	"causeway/tunnel/host"
	"causeway/tunnel/transit"
)

// Sources holds what the server reads for the responses that span features: the status,
// the metrics and the support bundle. It also has the routes that features serve themselves.
type Sources struct {
	// Routes register the handlers of features. Remote readers and the UI reach a
	// route only if their allow-lists name it.
	Routes []func(*http.ServeMux)

	// Device is the VXLAN device's name.
	Device string

	Node    identity.Node // the local node
	Version string        // of this binary
	Config  any           // effective configuration; has key paths but no keys
	Now     func() time.Time

	Tables   *table.Tables
	Refusals *table.Refusals
	Channels *peers.Channels
	// Problems adds the node's problems to a status, with the state that its checks examine.
	Problems interface {
		Report(*api.Status)
		PeerStatesSeen([]api.Peer) []time.Time
	}

	Datapath   Datapath
	Encryption Encryption
	Gossip     Gossip
	Peers      Peers
	Certs      Certs
	Peering    Peering
	Services   Services
	L7         L7
	// Observer reads flow records. It may be nil.
	Observer flow.Observer
	// History knows this node's events, and QueryHistory reads those of the mesh. Either may be nil.
	History interface {
		Services() []api.Event
		Failovers() uint64
		PeerReturned(peer string) time.Time
	}
	QueryHistory func(context.Context, api.HistoryQuery) (*api.History, error)
	// Unexportable is clustermesh.Exporter.Unexportable. It may be nil.
	Unexportable func(statedb.ReadTxn, lb.Name) error
	// MistakeFinder returns a function that checks a Service's annotations. It may be nil.
	MistakeFinder func(statedb.ReadTxn) func([]lb.Service) []lb.Mistake
	// ImportProblems returns those with the ID problem.Import. It may be nil.
	ImportProblems func() problem.List
	// FormerPeers returns api.Status.FormerPeers.
	FormerPeers func() []string
	// HandoverStage returns api.Status.Migration. It is nil without cluster.standby.
	HandoverStage func() string
	// ListGateways returns what "gateway list" shows. It may be nil.
	ListGateways func(context.Context) api.GatewayList
	// WorkloadIdentity returns nil while that feature is disabled. It may be nil.
	WorkloadIdentity func() *api.WorkloadIdentity
	// PolicyDrops lists the flows that policies have denied. It may be nil.
	PolicyDrops func() ([]api.PolicyFlow, error)

	// PolicyRules lists the node's policies for a bundle. It may be nil.
	PolicyRules func() []api.PolicyRules
	// PolicyMode may be nil.
	PolicyMode func() policy.Mode

	// Drain drains or undrains this node's backends across the mesh and returns
	// the number of nodes notified.
	Drain func(on bool) (told int, err error)
	// Forget removes a decommissioned node of this cluster from the mesh.
	Forget func(ctx context.Context, node string) error
	Store  Store
	// ChangeKeys is peering.GossipKeys.Change. If it is nil, Gossip changes the keys.
	ChangeKeys func(ctx context.Context, change gossip.KeyChange) error
	// SetRelay is peering.Service.SetRelay. It may be nil.
	SetRelay func(ctx context.Context, name string, allow bool) error
	// SetPath is peering.Service.SetPath. It may be nil.
	SetPath func(ctx context.Context, name string, o peering.PathOptions, report func(peering.Event)) error
	// EditScope is peering.Service.EditScope. It and PeerVisible may be nil.
	EditScope func(ctx context.Context, peer string, edit func(*scope.Scope)) (scope.Scope, error)
	// Access is peering.Service.Decisions. It may be nil.
	Access caholder.Access
	// PeerVisible lists what a peer can read from the local etcd.
	PeerVisible func(ctx context.Context, peer string) (api.PeerVisible, error)
	// CAHolder is set if the node has no CA key. It explains where to run the
	// commands that need the key, and Peering and Store are not used.
	CAHolder string
	// Credentials describes this node's etcd client certificate.
	Credentials func() api.OwnCredentials
	// MapUsage, if set, returns Status.Maps.
	MapUsage func() []api.MapUsage
	// LacksMaglev returns api.Frontend.MaglevFull, and may be nil.
	LacksMaglev func(lb.PortKey) bool
	// Companions, if set, returns Status.Companions.
	Companions func() []api.Companion
	// RecentLog returns the tail of the agent's log.
	RecentLog func() []byte
	// Kubernetes and Exporter return nil if services are declared through the
	// local API.
	Kubernetes func() *api.Kubernetes
	Exporter   func() *api.Exporter
	// Transit may be nil.
	Transit func() transit.Status
	// Unreachable returns Status.Unreachable, given the other nodes' reports. It and
	// PathCheck may be nil.
	Unreachable func(map[identity.NodeName][]gossip.UnreachableNodes) []api.Unreachable
	PathCheck   func() api.PathCheck
	// DiagnoseTimeout returns why a backend on a node did not respond, as the Code and
	// Cause of an api.Try. It may be nil.
	DiagnoseTimeout func(context.Context, identity.NodeName) (code, cause string)
	// MeasureMTU returns the MTU and PathMTU of an api.Try. It may be nil.
	MeasureMTU func(context.Context, identity.NodeName) (mtu, path int)
	// DNSDelegation checks the delegation of the global DNS zones. It is nil
	// without any.
	DNSDelegation interface {
		Check(context.Context) []api.DNSDelegation
	}
	// Routing may be nil. Its channel is closed when a node's entry changes.
	Routing func() (*api.Routing, <-chan struct{})
	// BigTCP may be nil.
	BigTCP func() api.BigTCP
	// Announcements may be nil.
	Announcements func() []api.Announcement
	// Repairs counts objects restored after external removal.
	Repairs        func() map[string]uint64
	ConntrackDrops func() (host.ConntrackDrops, error)
	// Resets counts the connections to dead backends and to standbys that were reset, by path. It
	// may be nil.
	Resets func() (dead, failback map[string]uint64)
	// ConnectMoves counts the SYNs that have moved to another backend. It may be nil.
	ConnectMoves func() (map[lb.Name]datapath.ConnectMoves, error)
	// ProxyMetrics returns the L7 proxies' metrics.
	ProxyMetrics func() []*dto.MetricFamily
	// FlowMetrics returns the metrics of flow records. It may be nil.
	FlowMetrics func() []*dto.MetricFamily
	// ProxyLogs maps names in a bundle to log files, which need not exist.
	ProxyLogs map[string]string
	// DescribeNetwork, if set, calls add with each file about the node's network.
	DescribeNetwork func(ctx context.Context, add func(name string, data []byte, err error))
}

// AddRoutes adds a feature's handlers. The server calls register once for each of its listeners.
func (s *Sources) AddRoutes(register func(*http.ServeMux)) { s.Routes = append(s.Routes, register) }

// AddRoute adds one handler, with a pattern of [http.ServeMux].
func (s *Sources) AddRoute(pattern string, handler http.Handler) {
	s.AddRoutes(func(mux *http.ServeMux) { mux.Handle(pattern, handler) })
}

// Datapath reads datapath state from the kernel.
type Datapath interface {
	Attach() string
	Drops() ([]datapath.Drop, error)
	Flows() ([]datapath.Flow, error)
	ListAddresses() ([]datapath.AddressEntry, error)
	ListFrontends() ([]datapath.FrontendEntry, error)
}

// Encryption manages node-to-node encryption.
type Encryption interface {
	State(txn statedb.ReadTxn) api.Encryption
	Rotate(ctx context.Context) (key identity.TunnelKey, joined bool, err error)
}

// Gossip provides liveness information and the mesh's gossip keyring.
type Gossip interface {
	Overview() gossip.Overview
	AddKey(key []byte) error
	UseKey(fingerprint string) error
	RemoveKey(fingerprint string) error
}

// Peers reports on the connections to other clusters.
type Peers interface {
	List() []api.Peer
	Troubleshoot(ctx context.Context, c *peers.Channel, report func(peercheck.Check)) (verdict string)
}

// Certs manages the certificates that this node uses.
type Certs interface {
	List() []api.Cert
	Rotate(ctx context.Context, name string) error
}

// Peering joins and leaves clusters.
type Peering interface {
	CreateToken(ctx context.Context, o tokens.Options) (tokens.Token, error)
	Tokens(ctx context.Context) ([]tokens.Record, error)
	DeleteToken(ctx context.Context, id string) error
	Connect(ctx context.Context, token string, o peering.ConnectOptions, report func(peering.Event)) error
	Disconnect(ctx context.Context, name string, force bool) (peering.Disconnected, error)
	Authority(ctx context.Context) (*pki.Authority, error)
}

// Store operates on the local cluster's etcd as a whole.
type Store interface {
	Backup(ctx context.Context) (api.Backup, error)
	Restore(ctx context.Context, from api.Backup, overwrite bool) (api.Restored, error)
}

// Services declares services.
type Services interface {
	Apply(ctx context.Context, manifests []byte) ([]api.ServiceResult, error)
	Delete(ctx context.Context, name lb.Name) error
}

// L7 reports on L7 load balancing.
type L7 interface {
	// Shares reports how the pods' proxy, or the gateway's, divides requests.
	Shares(gateway bool) map[lb.PortKey]*api.Serving
}
