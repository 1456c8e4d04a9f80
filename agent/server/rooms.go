package server

import (
	"context"
	"net/http"
	"time"

	"github.com/cilium/statedb"
	dto "github.com/prometheus/client_model/go"

	"causeway/agent/api"
	"causeway/agent/peers"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/lb"
	"causeway/tunnel"
)

// Rooms are the parts of the agent that the local API shows and changes.
type Rooms struct {
	Node    identity.Node // this one
	Version string        // of what agents say to each other
	Config  any           // as it is in force; it names files of keys, and holds none
	Now     func() time.Time

	Tables   *table.Tables
	Refusals *table.Refusals
	Channels *peers.Channels
	// Problems says in sentences what is wrong that no row shows.
	Problems func() []string

	Datapath   Datapath
	Encryption Encryption
	Gossip     Gossip
	Peers      Peers
	Certs      Certs
	Peering    Peering
	Services   Services
	L7         L7
	// Pods answers requests about this node's pods itself.
	Pods interface{ Handle(*http.ServeMux) }
	// Policies may be nil.
	Policies interface {
		Handle(*http.ServeMux)
		Drops() ([]api.PolicyFlow, error)
	}

	// Drain takes this node's backends out of service everywhere, or back, and
	// returns how many nodes were told.
	Drain func(on bool) (told int, err error)
	// Forget has the mesh forget a node of this cluster that is gone for good.
	Forget func(ctx context.Context, node string) error
	Store  Store
	// RecentLog is the end of the agent's log.
	RecentLog func() []byte
	// Kubernetes and Exporter return nil where services are declared by the
	// local API.
	Kubernetes func() *api.Kubernetes
	Exporter   func() *api.Exporter
	// Repairs counts what was put back that somebody else had removed.
	Repairs        func() map[string]uint64
	ConntrackDrops func() (tunnel.ConntrackDrops, error)
	// ProxyMetrics are those of the L7 proxies' processes.
	ProxyMetrics func() []*dto.MetricFamily
}

// Datapath is the kernel read back.
type Datapath interface {
	Attach() string
	Drops() ([]datapath.Drop, error)
	Flows() ([]datapath.Flow, error)
	ListAddresses() ([]datapath.AddressEntry, error)
	ListFrontends() ([]datapath.FrontendEntry, error)
}

// Encryption is that of packets between nodes.
type Encryption interface {
	State(txn statedb.ReadTxn) api.Encryption
	Rotate(ctx context.Context) (key identity.TunnelKey, joined bool, err error)
}

// Gossip knows who is alive, and has the mesh's keys.
type Gossip interface {
	Overview() gossip.Overview
	AddKey(key []byte) error
	UseKey(fingerprint string) error
	RemoveKey(fingerprint string) error
}

// Peers are the connections with other clusters.
type Peers interface {
	List() []api.Peer
	Troubleshoot(ctx context.Context, c *peers.Channel, report func(peering.Check)) (verdict string)
}

// Certs are the certificates that matter to this node.
type Certs interface {
	List() []api.Cert
	Rotate(ctx context.Context, name string) error
}

// Peering joins and leaves clusters.
type Peering interface {
	CreateToken(ctx context.Context, o peering.TokenOptions) (peering.Token, error)
	Tokens(ctx context.Context) ([]peering.TokenRecord, error)
	DeleteToken(ctx context.Context, id string) error
	Connect(ctx context.Context, token string, o peering.ConnectOptions, report func(peering.Event)) error
	Disconnect(ctx context.Context, name string, force bool) (peering.Disconnected, error)
	Authority(ctx context.Context) (*pki.Authority, error)
}

// Store is this cluster's, as a whole.
type Store interface {
	Backup(ctx context.Context) (api.Backup, error)
	Restore(ctx context.Context, from api.Backup, overwrite bool) (api.Restored, error)
}

// Services declares services.
type Services interface {
	Apply(ctx context.Context, manifests []byte) ([]api.ServiceResult, error)
	Delete(ctx context.Context, name lb.Name) error
}

// L7 is what is balanced by requests. It answers those about it itself.
type L7 interface {
	Summary() (api.L7Summary, []string)
	Handle(mux *http.ServeMux)
}
