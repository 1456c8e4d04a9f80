package caholder

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/ca/nodecreds"
	"causeway/identity/nodeapi"
	"causeway/identity/spiffe/federation"
	"causeway/identity/spiffe/svid"
)

// NodeAPIConfig configures a [NodeAPI].
type NodeAPIConfig struct {
	// Holder, if not nil, issues per-node credentials, and its admin API gets their
	// routes. Mirror keeps a copy of the revocations outside etcd.
	Holder *Holder
	Mirror nodecreds.Mirror
	// Kubernetes authenticates nodes. If it is nil, they present a client
	// certificate or a join token, which requires Holder.
	Kubernetes *Kubernetes
	// SVID, if not nil, enables the issuance of SVIDs.
	SVID *svid.Config
	// Federation, if not nil, adds other trust domains to SVID.
	Federation *federation.Config
	Log        *slog.Logger
}

// Kubernetes is the API server's knowledge of nodes and pods.
type Kubernetes struct {
	Authenticate nodeapi.Authenticator
	Directory    nodeapi.Directory
	Nodes        nodecreds.Nodes
	Addresses    func(context.Context) ([]netip.Addr, error)
	Accounts     svid.Accounts
}

// NodeAPI is the server that agents call for their certificates and SVIDs.
type NodeAPI struct {
	// Server accepts further services until Run is called.
	Server *nodeapi.Server
	tasks  []func(context.Context) error
}

// NewNodeAPI returns a NodeAPI. Call it before cfg.Holder runs.
func NewNodeAPI(cfg NodeAPIConfig) (n *NodeAPI, err error) {
	server := nodeapi.ServerConfig{Log: cfg.Log}
	var credentials *nodecreds.Service
	var accounts svid.Accounts
	switch k := cfg.Kubernetes; {
	case k != nil:
		server.Authenticate = k.Authenticate
		server.Directory = k.Directory
		accounts = k.Accounts
		server.Addresses = k.Addresses
		if cfg.Holder != nil {
			credentials = cfg.Holder.newCredentials(k.Nodes, cfg.Mirror)
		}
	case cfg.Holder != nil:
		credentials = cfg.Holder.newCredentials(nil, cfg.Mirror)
		server.TLS = credentials.ServerTLS()
		server.Identify = credentials.Identify
		accounts = credentials
		server.Addresses = credentials.Addresses
	default:
		return nil, errors.New("the node API needs Kubernetes or per-node credentials to authenticate nodes")
	}
	if credentials != nil {
		server.Admit = credentials.Admit
	}
	n = &NodeAPI{}
	if n.Server, err = nodeapi.NewServer(server); err != nil {
		return nil, err
	}
	if credentials != nil {
		credentials.Register(n.Server)
		n.tasks = append(n.tasks, credentials.Run)
	}
	if cfg.SVID != nil {
		issuer, err := svid.NewIssuer(*cfg.SVID)
		if err != nil {
			return nil, err
		}
		svid.Register(n.Server, issuer, accounts)
		n.tasks = append(n.tasks, issuer.Run)
		if cfg.Federation != nil {
			n.tasks = append(n.tasks, federation.New(*cfg.Federation, issuer).Run)
		}
	}
	return n, nil
}

// Run serves listener, and does the services' background work, until ctx is done.
func (n *NodeAPI) Run(ctx context.Context, listener net.Listener) error {
	tasks, ctx := errgroup.WithContext(ctx)
	for _, run := range n.tasks {
		tasks.Go(func() error { return run(ctx) })
	}
	tasks.Go(func() error { return n.Server.Serve(ctx, listener) })
	return tasks.Wait()
}
