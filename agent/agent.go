package agent

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"causeway/agent/api"
	"causeway/agent/internal/clusterdrain"
	gatewayobjects "causeway/agent/internal/gateway/objects"
	gatewaypath "causeway/agent/internal/gateway/path"
	gatewayrows "causeway/agent/internal/gateway/rows"
	"causeway/agent/internal/resets"
	"causeway/agent/internal/workloads"
	"causeway/agent/links"
	"causeway/agent/peers"
	"causeway/agent/pods"
	"causeway/agent/policies"
	"causeway/agent/proxy"
	"causeway/agent/reconcile"
	"causeway/agent/server"
	"causeway/agent/services"
	"causeway/agent/statefile"
	"causeway/agent/tunnels"
	"causeway/clustermesh"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/bigtcp"
	"causeway/internal/trust/nodeapi"
	"causeway/internal/trust/svid"
	"causeway/k8s"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/tunnel"
	"causeway/tunnel/transit"
)

// Version is the agent protocol version, shown to users and peers. "clustermesh
// version" prints the build version.
const Version = "0.1.0"

// identityInterval is how often this node reconciles its identities with etcd.
// sweepInterval is how often one node in the cluster collects unused
// identities. Collection takes two sweeps, so an identity survives an outage of
// that length.
const (
	identityInterval = 30 * time.Second
	sweepInterval    = 5 * time.Minute
)

// agent holds the components that Run wires together.
type agent struct {
	cfg      Config
	log      *slog.Logger
	tables   *table.Tables
	refusals *table.Refusals
	claims   *clustermesh.Claims
	// assigned is true if the cluster ID is not configured.
	assigned     bool
	device       tunnel.Device
	datapath     *datapath.Datapath
	kernelRoutes *tunnel.Routes
	// firewall manages the nftables rules for pods.
	firewall *tunnel.Firewall
	// locals manages the service addresses on which the node's L7 proxy accepts
	// connections.
	locals   *tunnel.LocalAddresses
	upkeep   *tunnel.Upkeep
	bigTCP   *bigtcp.Keeper
	enc      *tunnels.Encryption
	transit  *transit.Client
	tunnels  *tunnels.Deriver
	channels *peers.Channels
	peers    *peers.Peers
	proxies  *proxy.Proxies
	links    *links.Links
	local    *clustermesh.Own
	roster   *clustermesh.Roster
	alloc    *identity.Allocator
	pods     *pods.Pods
	policies *policies.Policies
	balancer *services.Deriver
	resets   *resets.Resets
	node     identity.Node
	// drainer drains the whole cluster. releaseDrained ends the balancer's HoldDrained.
	drainer        *clusterdrain.Drainer
	releaseDrained func()
	// kubernetes is the source of this cluster's services. It is nil if they
	// are declared through the local API.
	kubernetes *k8s.Source
	// nodeAPI calls the controller or, without Kubernetes, the CA holder; nil
	// unless it is configured.
	nodeAPI     *nodeapi.Client
	credentials credentialParts
	// workloads is nil unless workload identity is enabled. issuer is also nil
	// on Kubernetes.
	workloads *workloads.Server
	issuer    *svid.Issuer
	// exporter publishes global services to peers if this agent is elected. It
	// is nil without Kubernetes.
	exporter *clustermesh.Exporter
	// peering serves the inter-cluster API, and connects and disconnects peers.
	peering         *peering.Service
	peeringListener net.Listener
	clock           clock
	// resolver resolves the names of etcd's pods. It is nil if etcd does not
	// run in Kubernetes.
	resolver *net.Resolver
	// life runs gossip, which probes datapaths with echo and signs with
	// signingKey.
	life       *gossiper
	echo       *datapath.Echo
	signingKey ed25519.PrivateKey
	// ownListed is closed when the tables have the local etcd's first listing.
	ownListed chan struct{}
	// ringChanged is signaled when the gossip keys are changed on this node.
	ringChanged chan struct{}
	// settledChanged are signaled when the result of channels.Settled may have
	// changed. They are nil without Kubernetes.
	settledChanged [2]chan struct{}
	// gatewayPath directs connections to the gateway proxy.
	gatewayPath *gatewaypath.Path
	// ports tracks the UDP ports that tunnels to other nodes use.
	ports *tunnels.Ports
	// gatewayRows is the source of the gateway tables.
	gatewayRows    *gatewayrows.Rows
	gatewayProxies *proxy.Proxies
	// gatewayObjects holds the objects stored by "clustermesh gateway apply".
	gatewayObjects *gatewayobjects.Objects
	flows          flowParts
	flowMetrics    *prometheus.Registry
	inspection     inspectionParts
	cilium         ciliumSigns

	// number is the node's number if the cluster is routed by address.
	// numberTaken is signaled if another node has it.
	number      uint16
	numberTaken chan struct{}

	reconcilers reconcile.Group

	// ranges serializes rangesChanged, which every follower may call.
	ranges sync.Mutex
}

// runOnce runs the agent until ctx is done or a restart is needed, as when the
// underlay changes. It wires all components together.
//
// Sources write tables:
//   - the local API (through pods and services), or Kubernetes instead
//   - the followers of the local etcd and of each peer's
//   - gossip: liveness, and updates for the followers
//   - local: the entries that this node owns
//   - balancer: the services that this node translates
//
// Reconcilers read tables, and each updates one target: BPF maps, routes or
// etcd.
func runOnce(ctx context.Context, cfg Config, log *slog.Logger) (err error) {
	cfg.setDefaults()
	if err := cfg.check(); err != nil {
		return err
	}
	a := &agent{cfg: cfg, log: log, refusals: table.NewRefusals(), ringChanged: make(chan struct{}, 1)}
	if a.clock, err = newClock(); err != nil {
		return err
	}
	if a.tables, err = table.NewTables(); err != nil {
		return err
	}
	a.roster, a.ownListed = clustermesh.NewRoster(a.tables,
		identity.NodeName{Cluster: cfg.Cluster.Name, Node: cfg.Node.Name}), make(chan struct{})
	if err := a.tables.DB.Start(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, a.tables.DB.Stop()) }()
	// Listen first, so that a second agent fails before it touches a running
	// one's state.
	listener, err := server.Listen(cfg.Socket)
	if err != nil {
		return err
	}
	defer listener.Close()
	if err := a.adaptToCilium(); err != nil {
		return err
	}
	if err := a.yieldVXLANPort(); err != nil {
		return err
	}
	metrics, err := server.OpenMetrics(cfg.Metrics.Listen)
	if err != nil {
		return err
	}
	defer metrics.Close()
	discovery, err := proxy.ListenXDS(cfg.XDS.Listen)
	if err != nil {
		return err
	}
	if discovery != nil {
		defer discovery.Close()
	}
	if err := a.setupNodeAPI(); err != nil {
		return err
	}
	defer a.closeNodeAPI()
	if err := a.setupCredentials(ctx); err != nil {
		return err
	}
	if err := a.dial(ctx); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, a.own().Store.Close()) }()
	ctx, stopCredentials := a.keepCredentials(ctx)
	defer func() { err = cmp.Or(stopCredentials(), err) }()
	if err := a.findClusterID(ctx); err != nil {
		return err
	}
	if err := a.findNodeNumber(ctx); err != nil {
		return err
	}
	if err := a.setupTransit(); err != nil {
		return err
	}
	relay, stopSupervising, err := a.superviseTransit(ctx)
	if err != nil {
		return err
	}
	defer stopSupervising()
	if err := a.setupKernel(ctx); err != nil {
		return err
	}
	defer func() {
		err = errors.Join(err, a.upkeep.Close(), a.enc.Close(), a.firewall.Close(), a.locals.Close(),
			a.kernelRoutes.Close(), a.datapath.Close())
	}()

	if err := a.setupSources(); err != nil {
		return err
	}
	if err := a.setupClusterDrain(); err != nil {
		return err
	}
	a.setupFlows()
	stopFlowSinks, err := a.startFlowSinks()
	if err != nil {
		return err
	}
	defer stopFlowSinks()
	if err := a.setupGateway(); err != nil {
		return err
	}
	gatewayRules, err := a.setupGatewayPath()
	if err != nil {
		return err
	}
	defer gatewayRules.Close()
	if err := a.setupKubernetes(ctx); err != nil {
		return err
	}
	if err := a.setupPolicies(); err != nil {
		return err
	}
	if err := a.setupCollector(); err != nil {
		return err
	}
	if err := a.setupPods(); err != nil {
		return err
	}
	if err := a.setupWorkloadIdentity(); err != nil {
		return err
	}
	a.setupExporter()
	a.setupGatewayObjects()
	if err := a.setupGossip(); err != nil {
		return err
	}
	if err := a.setupPeering(); err != nil {
		return err
	}

	if err := a.setupProxies(); err != nil {
		return err
	}

	a.setupResets()

	own := &links.Own{
		Cluster: cfg.Cluster.Name, Links: a.links, Ports: a.ports, Gossip: cfg.Gossip.Port,
		Alive: func() []identity.Node { return a.nodesOf(cfg.Cluster.Name) }, Dropped: peers.Dropped,
	}
	a.reconcilers.AskAs(api.ProblemBlocked, own.Problems)
	a.reconcilers.AskAs(api.ProblemListen, metrics.Problems)

	tasks, ctx := errgroup.WithContext(ctx)
	// Start this first: other nodes have WireGuard sessions with the previous
	// run, and learn of this one only when it contacts them.
	tasks.Go(func() error { return a.enc.Run(ctx) })
	if err := a.followPeers(ctx, tasks); err != nil {
		return errors.Join(err, tasks.Wait())
	}
	tasks.Go(func() error { return a.configureTransit(ctx, relay) })
	a.reconcile(ctx, tasks)
	a.followOwn(ctx, tasks)
	a.followKubernetes(ctx, tasks)
	a.export(ctx, tasks)
	tasks.Go(func() error { return a.watchClusterID(ctx) })
	tasks.Go(func() error { return a.watchNodeNumber(ctx) })
	tasks.Go(func() error { return a.local.Run(ctx) })
	tasks.Go(func() error { return a.pods.Run(ctx) })
	tasks.Go(func() error { return a.policies.Run(ctx) })
	tasks.Go(func() error { return a.balancer.Run(ctx) })
	a.runClusterDrain(ctx, tasks)
	tasks.Go(func() error { return a.followLinks(ctx) })
	tasks.Go(func() error { return a.tunnels.Run(ctx) })
	tasks.Go(func() error { return a.followMoves(ctx) })
	tasks.Go(func() error { return a.proxies.Run(ctx) })
	tasks.Go(func() error { return a.followUDPSockets(ctx) })
	tasks.Go(func() error { return a.resets.Run(ctx) })
	tasks.Go(func() error { return a.collectFlows(ctx) })
	a.startGateway(ctx, tasks)
	a.startInspection(ctx, tasks)
	tasks.Go(func() error { return a.gatewayPath.Run(ctx) })
	tasks.Go(func() error { return a.gatewayObjects.Run(ctx) })
	a.startWorkloadIdentity(ctx, tasks)
	a.startGossip(ctx, tasks)
	tasks.Go(func() error { return a.watchRevoked(ctx) })
	a.startPeering(ctx, tasks)
	tasks.Go(func() error { return a.watchCarrier(ctx) })
	tasks.Go(func() error { return a.keepUp(ctx) })
	if !cfg.Cluster.Chained { // otherwise another CNI plugin carries traffic within the cluster
		tasks.Go(func() error { return own.Run(ctx) })
	}
	tasks.Go(func() error { return a.datapath.KeepFilters(ctx) })
	tasks.Go(func() error { return a.maintainIdentities(ctx) })
	a.startHubble(ctx, tasks)
	local := a.api()
	tasks.Go(func() error { return local.Serve(ctx, listener) })
	tasks.Go(func() error { return local.ServeMetrics(ctx, metrics) })
	if discovery != nil {
		feed := &proxy.XDS{
			Tables: a.tables, Cluster: cfg.Cluster.Name, Authority: a.peering.Authority, Sign: a.serverSigner(),
			Hosts: proxy.XDSHosts(cfg.Node.Address, cfg.XDS.Listen), Now: a.clock.Now,
		}
		tasks.Go(func() error { return feed.Run(ctx, discovery) })
	}
	log.Info("agent started", "node", cfg.Cluster.Name+"/"+cfg.Node.Name, "podMTU", a.device.MTU,
		"encryption", cfg.Encryption.Mode, "attach", a.datapath.Attach())
	return tasks.Wait()
}

// carrierPause is the delay before a failed link watch is retried. A burst of
// changes can overflow the kernel's event queue.
const carrierPause = time.Second

// watchCarrier makes the node reachable as soon as its link recovers. It is
// only an optimization: packets flow without it.
func (a *agent) watchCarrier(ctx context.Context) error {
	for {
		err := tunnel.WatchCarrier(ctx, a.cfg.Node.Address)
		if err == nil {
			return nil
		}
		a.log.Warn("failed to configure the underlay; recovery from a link failure may take a second longer",
			"error", err)
		select {
		case <-time.After(carrierPause):
		case <-ctx.Done():
			return nil
		}
	}
}

// setupKernel creates the tunnel devices and loads the BPF programs, or adopts
// existing ones. The programs come before encryption is set up, because their
// guard keeps traffic that requires encryption from leaving in plaintext.
func (a *agent) setupKernel(ctx context.Context) (err error) {
	mtu, index, err := a.underlay()
	if err != nil {
		return cmp.Or(datapath.Check(), err) // report an unsupported machine first
	}
	// WireGuard's process takes longer to start than the programs to load.
	prepared := a.prepareEncryption(ctx, mtu)
	defer prepared()
	if err := datapath.Check(); err != nil {
		return err
	}
	if a.cfg.Cgroup == "" {
		if a.cfg.Cgroup, err = datapath.CgroupRoot(); err != nil {
			return err
		}
	}
	self := a.self()
	var podSideOther netip.Addr
	for _, a := range self.PodSides() {
		if a != self.PodSide() {
			podSideOther = a
		}
	}
	device := tunnel.Config{
		Name: a.vxlanName(), Port: a.cfg.Node.VXLANPort, MTU: mtu.Of(a.cfg.Encryption.Mode),
		Address: a.cfg.Node.Address,
		Cluster: self.Cluster, IPv6: self.HasIPv6(),
	}
	if a.device, err = tunnel.EnsureVXLAN(device); err != nil {
		return err
	}
	a.datapath, err = datapath.Load(datapath.Config{
		PinDir: a.cfg.BPFFS, CgroupPath: a.cfg.Cgroup, ClusterID: a.cfg.Cluster.ID, NodeAddress: a.cfg.Node.Address,
		NodeOther:  a.cfg.Node.OtherAddress,
		VXLANIndex: a.device.Index, VXLANPort: a.cfg.Node.VXLANPort, PodMTU: a.device.MTU,
		Chained: a.cfg.Cluster.Chained, Log: a.log,
		PodSide: self.PodSide(), PodSideOther: podSideOther,
		Tunnel: [identity.TunnelSlots]netip.Addr{self.TunnelAddress(0), self.TunnelAddress(1)}, UnderlayIndex: index,
		DisableFlows: !a.cfg.Flows.On(), Numbered: self.Numbered(), MapSizes: a.cfg.Maps.sizes(),
		ChildCgroups: a.cilium.present(), NoTransit: a.noTransit(), BesideCilium: a.cilium.primary,
		CiliumHostIndex: a.cilium.hostIndex,
		MeshTunnel:      [identity.TunnelSlots]netip.Addr{self.MeshTunnelAddress(0), self.MeshTunnelAddress(1)},
	})
	if err != nil {
		return err
	}
	a.reconcilers.AskAs(api.ProblemDatapath, a.datapath.Problems)
	if a.kernelRoutes, err = tunnel.NewRoutes(a.device, a.cfg.Node.Address, a.cfg.Node.OtherAddress); err != nil {
		return errors.Join(err, a.datapath.Close())
	}
	if a.locals, err = tunnel.NewLocalAddresses(a.cfg.Node.Address, self.PodSides()); err != nil {
		return errors.Join(err, a.kernelRoutes.Close(), a.datapath.Close())
	}
	if err := a.setupFirewall(); err != nil {
		return errors.Join(err, a.locals.Close(), a.kernelRoutes.Close(), a.datapath.Close())
	}
	prepared()
	if err := a.setupEncryption(ctx, mtu); err != nil {
		return errors.Join(err, a.firewall.Close(), a.locals.Close(), a.kernelRoutes.Close(), a.datapath.Close())
	}
	a.tunnels = tunnels.New(a.tables, a.enc)
	if err := a.setupUpkeep(device, mtu.Underlay, index); err != nil {
		return errors.Join(err, a.enc.Close(), a.firewall.Close(), a.locals.Close(), a.kernelRoutes.Close(),
			a.datapath.Close())
	}
	return nil
}

// underlay returns the pod MTUs and the interface index of the link between
// nodes.
func (a *agent) underlay() (mtu tunnels.MTUs, index int, err error) {
	node, self := a.cfg.Node.Address, a.self()
	if index, mtu.Underlay, err = tunnel.FindUnderlay(node); err != nil {
		return mtu, 0, err
	}
	if other := a.cfg.Node.OtherAddress; other.IsValid() {
		if _, _, err := tunnel.FindUnderlay(other); err != nil {
			a.log.Warn("ignoring the node's address in the other IP family", "address", other, "error", err)
			a.cfg.Node.OtherAddress = netip.Addr{}
		}
	}
	mtu.Plain, mtu.Encrypted = tunnel.PodMTU(mtu.Underlay, node), tunnel.EncryptedPodMTU(mtu.Underlay, node,
		self.TunnelAddress(0))
	mtu.Transit = tunnel.EncryptedPodMTU(mtu.Underlay-transit.Overhead, node, self.TunnelAddress(0))
	return mtu, index, nil
}

// dial creates the client for the local etcd, which need not be reachable yet.
func (a *agent) dial(ctx context.Context) error {
	k, name := a.cfg.KVStore, a.cfg.Cluster.Name
	if err := a.setupResolver(); err != nil {
		return err
	}
	store, err := kvstore.Dial(ctx, kvstore.Config{
		Endpoints: k.Endpoints, CAFile: k.CAFile, CertFile: k.CertFile, KeyFile: k.KeyFile,
		Log: a.log.With("store", name), Dial: a.storeDialer(),
		Inspect: true, Nodes: a.roster.Nodes,
	})
	if err != nil {
		return fmt.Errorf("etcd of cluster %s: %w", name, err)
	}
	a.channels = peers.NewChannels(&peers.Channel{Cluster: name, ID: a.cfg.Cluster.ID, Local: true, Store: store})
	return nil
}

// own returns the local cluster's channel.
func (a *agent) own() *peers.Channel { return a.channels.Own() }

// setupSources creates the sources that write tables, and adds this node to
// them.
func (a *agent) setupSources() (err error) {
	instance, err := loadInstance(filepath.Join(a.cfg.StateDir, "instance"))
	if err != nil {
		return err
	}
	incarnation, err := nextIncarnation(filepath.Join(a.cfg.StateDir, "incarnation"), time.Now())
	if err != nil {
		return err
	}
	if a.signingKey, err = loadSigningKey(filepath.Join(a.cfg.StateDir, "gossip-signing.key")); err != nil {
		return err
	}
	a.node = identity.Node{
		Cluster: a.cfg.Cluster.Name, ClusterID: a.cfg.Cluster.ID, Name: a.cfg.Node.Name, Address: a.cfg.Node.Address,
		OtherAddress: a.cfg.Node.OtherAddress, PublicAddress: a.cfg.publicAddress(a.cfg.Node.externalIPs),
		PodCIDRs: a.cfg.Node.PodCIDRs, Instance: instance,
		GossipKey: publicKey(a.signingKey), TunnelKeys: a.enc.Keys(), Encryption: a.cfg.Encryption.Mode,
		MTU: a.device.MTU, Chained: a.cfg.Cluster.Chained,
		VXLANPort: a.cfg.Node.VXLANPort, PeeringPort: a.cfg.Peering.Port, Gateways: true,
		Subnets: a.datapath.Gateway().Attachment().Subnets(),
		Number:  a.number, Families: a.self().Families, AcceptsNumbered: true, EtcdProxy: true,
		Transit: a.transitEntry(),
		Version: identity.Version{Incarnation: incarnation, Sequence: 1},
	}
	if a.node.Aliased, err = peers.AliasedBefore(a.cfg.peersDir()); err != nil {
		return err
	}
	a.claims = clustermesh.NewClaims(a.cfg.info())
	a.local, err = clustermesh.NewOwn(clustermesh.OwnConfig{
		Tables: a.tables, Node: a.node, Cluster: a.cfg.info(), Kubernetes: a.cfg.Kubernetes.Enabled(), Log: a.log,
	})
	if err != nil {
		return err
	}
	a.balancer = services.New(a.tables, a.node,
		services.Guard(a.cfg.Cluster.Name, a.tables, a.claims, a.channels.StoreAt), a.refusals)
	a.setupChainedL7()
	a.serveLinks() // before frontends are derived, so that existing ones are kept
	a.alloc = identity.NewAllocator(a.own().Store, a.cfg.Cluster.Name, a.cfg.Cluster.ID, a.cfg.Node.Name, a.log)
	return nil
}

// setupPods creates the source of this node's pods, and restores the pods saved
// before the restart.
func (a *agent) setupPods() error {
	own := a.own().Store
	cfg := pods.Config{
		Tables: a.tables, Identities: a.alloc, Node: a.node, File: filepath.Join(a.cfg.StateDir, "endpoints.json"),
		Admit:     a.admitPod,
		Away:      func() bool { return !own.Status().Connected },
		Encrypted: a.cfg.Encryption.Mode != identity.EncryptOff, Log: a.log,
	}
	if a.kubernetes != nil {
		cfg.Kubernetes = a.kubernetes
	}
	cfg.OutsideChain = a.cilium.primary
	a.pods = pods.New(cfg)
	a.reconcilers.AskAs(api.ProblemPodNetwork, a.pods.Problems, func() []string {
		return clustermesh.LostClaims(a.tables, a.node.NodeName())
	})
	if a.kubernetes != nil {
		a.reconcilers.AskAs(api.ProblemKubernetes, a.kubernetes.Problems)
		a.kubernetes.OnPodLabels(a.pods.Relabel)
	}
	return a.pods.Restore()
}

// loadInstance returns the ID that distinguishes this machine from another with
// the same name. It creates the ID on first use.
func loadInstance(file string) (string, error) {
	data, err := os.ReadFile(file)
	if instance := strings.TrimSpace(string(data)); err == nil && instance != "" {
		return instance, nil
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", err
	}
	instance := strings.ToLower(rand.Text())
	return instance, statefile.Write(file, []byte(instance+"\n"))
}

// nextIncarnation returns the current time, or the last incarnation plus one if
// the clock has gone back, so that this node's new entries supersede all its
// earlier ones.
func nextIncarnation(file string, now time.Time) (uint64, error) {
	next := uint64(now.UnixNano())
	data, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	if last, err := strconv.ParseUint(strings.TrimSpace(string(data)), 10, 64); err == nil && last < math.MaxInt64 {
		next = max(next, last+1)
	}
	return next, statefile.Write(file, []byte(strconv.FormatUint(next, 10)+"\n"))
}

// reconcile starts the reconcilers that apply the tables to the kernel and
// etcd.
func (a *agent) reconcile(ctx context.Context, tasks *errgroup.Group) {
	d, t := a.datapath, a.tables
	start(ctx, tasks, a, "tunnels", t.Tunnels, reconcile.Chain[identity.Tunnel]{a.enc, d.Tunnels(), a.kernelRoutes},
		tunnels.Moved)
	start(ctx, tasks, a, "addresses", t.Addresses, d.Addresses(), nil)
	start(ctx, tasks, a, "endpoints", t.Endpoints, d.Endpoints(), func(old, now identity.Endpoint) bool {
		return old.Address != now.Address || old.Address6 != now.Address6
	})
	start(ctx, tasks, a, "frontends", t.Frontends, reconcile.Chain[lb.Frontend]{
		services.TargetsFirst{Tables: t}, a.locals, d.Frontends(), a.locals.Unused(),
	}, nil)
	start(ctx, tasks, a, "targets", t.Targets, reconcile.Chain[lb.Target]{
		d.Targets(), services.FrontendsFirst{Tables: t, Frontends: d.Frontends()},
	}, nil)
	start(ctx, tasks, a, "publications", t.Publications, &clustermesh.Publisher{
		Store: a.own().Store, Node: a.node, Assigned: a.assigned, NumberTaken: func() { wakeUp(a.numberTaken) },
	}, nil)
}

// start runs a reconciler. It prunes immediately, to remove the state of
// clusters that are no longer watched, and again whenever a channel has synced.
func start[T any](
	ctx context.Context, tasks *errgroup.Group, a *agent, name string, rows table.Table[T], target reconcile.Target[T],
	moved func(old, now T) bool,
) {
	r := reconcile.New(name, a.tables, rows, target, a.channels.IsSynced, a.log)
	r.Moved = moved
	r.Prune()
	a.reconcilers.OnPrune(r.Prune)
	a.reconcilers.OnOverflow(r.Overflow)
	a.reconcilers.AskAs(api.ProblemNotApplied, r.Problems)
	tasks.Go(func() error { return r.Run(ctx) })
}

// wakeUp signals the channel without blocking.
func wakeUp(tokens chan struct{}) {
	select {
	case tokens <- struct{}{}:
	default:
	}
}

// api returns the local API's server.
func (a *agent) api() *server.Server {
	return server.New(server.Rooms{
		Node: a.node, Version: Version, Config: a.cfg, Now: a.clock.Now,
		Tables: a.tables, Refusals: a.refusals, Channels: a.channels, ProblemsByID: a.reconcilers.ProblemsByID,
		Device: a.device.Name, Datapath: a.datapath, Encryption: a.enc, Gossip: a.life.gossip, Peers: a.peers,
		Certs: a.peers.Certs, Peering: a.peering, Pods: a.pods, L7: a.l7View(),
		Services: &services.Declarer{
			Tables: a.tables, Store: a.own().Store, Cluster: a.cfg.info(),
			Guard:    services.Guard(a.cfg.Cluster.Name, a.tables, a.claims, a.channels.StoreAt),
			Refusals: a.refusals, Kubernetes: a.kubernetes != nil,
		},
		Drain: a.life.drain, ClusterDrain: a.drainer, Policies: a.policies, Gateways: a.gatewayAPI(),
		Observer: a.flows.all,
		Forget:   a.forgetNode, Store: a.backups(), CAHolder: a.caHolderHint(),
		RecentLog:  func() []byte { return recent(a.log) },
		Kubernetes: func() *api.Kubernetes { return kubernetesStatus(a.kubernetes) },
		Exporter:   func() *api.Exporter { return exporterStatus(a.exporter) },
		Repairs:    a.upkeep.Repairs, ConntrackDrops: a.firewall.ConntrackDrops, ProxyMetrics: a.proxyMetrics,
		FlowMetrics: a.gatherFlowMetrics,
		ProxyLogs:   map[string]string{"gateway-log.txt": a.gatewayProxies.LogFile()},
		Resets:      a.resets.Counts,
		Workloads:   a.workloads, WorkloadIdentity: a.workloadIdentityStatus,
		Announcements: a.gatewayPath.Announcements, Credentials: a.credentialsStatus, Transit: a.transit.Status,
		MapUsage: a.mapUsage,
		BigTCP:   a.bigTCPStatus,
	})
}

// maintainIdentities periodically reconciles this node's identities with etcd,
// and collects unused ones.
func (a *agent) maintainIdentities(ctx context.Context) error {
	agree := time.NewTicker(identityInterval)
	defer agree.Stop()
	sweep := time.NewTicker(sweepInterval)
	defer sweep.Stop()
	for {
		changes, err := a.alloc.Reconcile(ctx)
		if err != nil && ctx.Err() == nil {
			a.log.Debug("failed to confirm identities; will retry", "error", err)
		}
		for _, change := range changes {
			if err := a.pods.Renumber(change); err != nil {
				a.log.Error("failed to save the endpoints' new identity; it will be lost on restart",
					"labels", change.Labels, "error", err)
			}
		}
		select {
		case <-agree.C:
		case <-sweep.C:
			if a.roster.Rank() > 0 {
				continue
			}
			if _, err := a.alloc.Sweep(ctx); err != nil && ctx.Err() == nil {
				a.log.Debug("failed to collect unused identities; will retry", "error", err)
			}
		case <-ctx.Done():
			return nil
		}
	}
}
