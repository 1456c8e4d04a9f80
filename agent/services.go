package agent

import (
	"context"
	"log/slog"
	"net"

	"github.com/cilium/statedb"

	"causeway/agent/internal/external"
	"causeway/agent/internal/fanout"
	gatewayrows "causeway/agent/internal/gateway/rows"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/proxy"
	"causeway/agent/internal/serviceapi"
	"causeway/agent/internal/services"
	"causeway/agent/internal/vacate"
	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/cilium"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/tunnel/host"
	"causeway/tunnel/upkeep"
)

// servicesPart derives the frontends and targets that this node translates.
type servicesPart struct {
	noClose
	cfg            Config
	log            *slog.Logger
	tables         *table.Tables
	refusals       *table.Refusals
	cilium         ciliumSetup
	store          kvstore.Store
	channels       *peers.Channels
	localAddresses *host.LocalAddresses
	upkeep         *upkeep.Upkeep
	node           identity.Node
	claims         *clustermesh.Claims
	own            *clustermesh.Own
	gatewayRows    *gatewayrows.Rows

	balancer *services.Deriver
	declarer *services.Declarer

	entriesWait vacate.EntriesWait
}

func (p *servicesPart) Start(ctx context.Context, r *runner) error {
	if err := p.derive(ctx, r); err != nil {
		return err
	}
	p.protectL7()
	p.upkeep.AddFirst(p.watch) // A round ends early while the VXLAN device cannot be restored.
	if p.cilium.sharesPorts {
		p.balancer.ServePeerPorts()
	}
	return nil
}

func (p *servicesPart) derive(_ context.Context, r *runner) error {
	guard := services.Guard(p.cfg.Cluster.Name, p.tables, p.claims, p.channels.StoreAt)
	p.balancer = services.New(p.tables, p.node, guard, p.refusals)
	p.balancer.AwaitPolicies()
	if p.cfg.LoadBalancer.Algorithm == lb.AlgorithmMaglev {
		p.balancer.DefaultToMaglev()
	}

	p.declarer = &services.Declarer{
		Tables: p.tables, Store: p.store, Cluster: p.cfg.info(p.node.ClusterID), Node: p.cfg.Node.Name, Refusals: p.refusals,
		Guard:      services.Guard(p.cfg.Cluster.Name, p.tables, p.claims, p.channels.StoreAt),
		Kubernetes: p.cfg.Kubernetes.Enabled(),
	}

	r.problems.Register(p.entriesWait.Problems)
	r.Go(func(ctx context.Context) error {
		if err := p.awaitSources(ctx); err != nil || ctx.Err() != nil {
			return err
		}
		return p.balancer.Run(ctx)
	})
	return nil
}

// awaitSources returns once the access controls are known, because a Service must not be
// programmed without its own, and the address entries too. The API server's Service is
// served meanwhile: etcd's storage driver may need it, and it has no plain HTTP to check.
func (p *servicesPart) awaitSources(ctx context.Context) error {
	await := func(ctx context.Context) {
		p.gatewayRows.Await(ctx)
		if p.cfg.Kubernetes.Enabled() {
			p.entriesWait.Begin()
			defer p.entriesWait.End()
			awaitAddresses(ctx, p.channels, p.own)
		}
	}
	if !p.cfg.Kubernetes.Enabled() || p.cfg.Cluster.Chained {
		await(ctx)
		return nil
	}

	waiting, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		await(waiting)
		stop()
	}()
	return p.balancer.RunOnly(waiting, lb.Name{Namespace: "default", Name: "kubernetes"})
}

// awaitAddresses returns once the tables have this cluster's address entries, if they can be had.
func awaitAddresses(ctx context.Context, channels *peers.Channels, own *clustermesh.Own) {
	local := channels.Own()
	loaded := func() bool { return channels.IsApplied(local.ID) || local.Follower.HasNoSource() }
	vacate.AwaitEntries(ctx, loaded, own.After)
}

// protectL7 keeps kube-proxy and Cilium away from the connections to L7 Services. Beside
// kube-proxy's netfilter modes, numbered nodes and those in cni mode serve them at the
// cluster IP. A change to shadow addresses would cut open connections.
func (p *servicesPart) protectL7() {
	switch node := p.node; {
	case node.Chained && p.cilium.primary:
		p.balancer.LeaveLocalL7()
		p.balancer.EnableShadowL7()
	case (node.Chained && !node.Numbered()) || p.takesClusterIPs():
		p.balancer.EnableShadowL7()
	case node.Chained || p.cfg.Kubernetes.Enabled():
		if err := p.localAddresses.Untrack(); err != nil {
			p.log.Error("failed to update the firewall; kube-proxy may take connections to L7 Services", "error", err)
		}
	}
}

// watch notices a kube-proxy in IPVS mode that starts after the agent.
func (p *servicesPart) watch(*upkeep.Repairs) error {
	if p.takesClusterIPs() {
		p.balancer.EnableShadowL7()
	}
	return nil
}

// ipvsInterface has the cluster IPs while kube-proxy is in IPVS mode.
const ipvsInterface = "kube-ipvs0"

// takesClusterIPs reports whether the node has a load balancer that netfilter
// rules cannot keep from a cluster IP.
func (p *servicesPart) takesClusterIPs() bool {
	exists := func(name string) bool {
		_, err := net.InterfaceByName(name)
		return err == nil
	}
	// In cni mode, Cilium's interface can only be a leftover.
	return exists(ipvsInterface) || (p.cfg.Cluster.Chained && exists(cilium.HostInterface))
}

// serviceAPIPart serves the Services, with what the other features know about them.
type serviceAPIPart struct {
	noClose
	tables    *table.Tables
	bpf       *datapath.Datapath
	node      identity.Node
	external  *external.Directory
	declarer  *services.Declarer
	exporter  *clustermesh.Exporter
	paths     serviceapi.Paths
	proxyView *proxy.View
	peers     *peers.Peers
	fanout    *fanout.Mesh
	// serviceViews is set here, for the polls of other nodes.
	serviceViews *callback[func(only string) []api.ServiceView]
}

func (p *serviceAPIPart) Start(_ context.Context, r *runner) error {
	serviceAPI := &serviceapi.API{
		Tables: p.tables, Node: p.node, Declarer: p.declarer, L7: p.proxyView, Paths: p.paths,
		Peers: p.peers.List, LacksMaglev: p.bpf.Frontends().LacksMaglev,
		Unexportable: p.external.Explain,
		MistakeFinder: func(read statedb.ReadTxn) func([]lb.Service) []lb.Mistake {
			return services.MistakeFinder(p.tables, read, p.node.NodeName())
		},
	}
	if exporter := p.exporter; exporter != nil {
		serviceAPI.Unexportable = exporter.Unexportable
		serviceAPI.ImportProblems = exporter.LeaderProblems
	}

	serviceAPI.Register(&r.api)
	serviceAPI.RegisterCluster(&r.api, p.fanout.ServiceViews)
	p.serviceViews.set(serviceAPI.Views)
	return nil
}
