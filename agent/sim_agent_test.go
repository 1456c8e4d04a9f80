package agent

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"time"

	"causeway/agent/internal/peerapi"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/pods"
	"causeway/agent/internal/problems"
	"causeway/agent/internal/server"
	"causeway/agent/internal/serviceapi"
	"causeway/agent/internal/services"
	"causeway/agent/internal/tunnels"
	"causeway/agent/internal/wallclock"
	"causeway/clustermesh"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/nodepoll"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/reconcile"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/problem"
	"causeway/internal/version"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/kvstore/fake"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/testbed/sim/history"
	"causeway/tunnel/transit"
)

// simAgent is one run of an agent. It has the real parts of the control plane. Its methods
// stand in for those that need a kernel, a socket or gossip.
type simAgent struct {
	machine *simMachine
	cfg     Config
	log     *slog.Logger
	clock   wallclock.Clock
	tables  *table.Tables

	cancel      context.CancelFunc
	started     chan struct{}
	ended       chan error
	podsChanged chan struct{}
	etcd        *fake.Memory
	client      *api.Client
	// listed has the backends that were last copied from the API server.
	listed map[string]lb.Backend

	channels    *peers.Channels
	node        *nodePart
	encryption  *tunnels.Encryption
	identities  *identitiesPart
	gatewayRows *gatewayRowsPart
	policies    *policiesPart
	exporter    *clustermesh.Exporter
	peering     *peeringPart
	peers       *peersPart
	vacate      *vacatePart
}

// simPart is a part that only has a Start.
type simPart func(context.Context, *runner) error

func (p simPart) Start(ctx context.Context, r *runner) error { return p(ctx, r) }
func (simPart) Close() error                                 { return nil }

// wire is the agent's wire, in the same order.
func (a *simAgent) wire(r *runner) {
	m := a.machine
	cfg := a.cfg
	log := a.log
	clock := a.clock
	tables := a.tables
	a.podsChanged = make(chan struct{}, 1)
	refusals := table.NewRefusals()
	roster := clustermesh.NewRoster(tables, identity.NodeName{Cluster: cfg.Cluster.Name, Node: cfg.Node.Name})
	origin := m.kernel.origin(time.Duration(m.boots).String())
	transit := new(transit.Client)

	start(r, &tablesPart{tables: tables, refusals: refusals})
	start(r, simStateDirPart{&stateDirPart{cfg: cfg, log: log}})
	start(r, simEtcdPart{a})
	store := a.etcd
	channels := start(r, &storesPart{cfg: cfg, store: store, clusterID: m.id}).channels
	a.channels = channels

	node := &nodePart{cfg: cfg, log: log, tables: tables, channels: channels}
	a.node = node
	start(r, simPart(a.startNode))
	if r.err != nil {
		return
	}
	a.encryption = tunnels.NewEncryption(tunnels.Config{Tables: tables, Node: node.info, Mode: identity.EncryptOff, Log: log})
	tunnelDeriver := tunnels.New(tables, a.encryption)
	r.Go(tunnelDeriver.Run)

	lastKnown := start(r, &lastKnownPart{
		cfg: cfg, log: log, channels: channels, origin: origin, node: node.info,
		previousIncarnation: node.previousIncarnation,
	})
	gatewayObjects := start(r, &gatewayObjectsPart{
		cfg: cfg, log: log, clock: clock, tables: tables, store: store, channels: channels,
	})
	a.gatewayRows = start(r, &gatewayRowsPart{
		cfg: cfg, log: log, tables: tables, store: store, lastKnown: lastKnown, gatewayObjects: gatewayObjects.objects,
	})
	rows := a.gatewayRows.rows
	services := &servicesPart{
		cfg: cfg, log: log, tables: tables, refusals: refusals, store: store, channels: channels, node: node.info,
		claims: node.claims, own: node.own, gatewayRows: rows,
	}
	start(r, simPart(services.derive))
	balancer := services.balancer
	a.identities = start(r, &identitiesPart{cfg: cfg, log: log, tables: tables, store: store, clusterID: m.id})
	start(r, &boundariesPart{
		cfg: cfg, log: log, clock: clock, tables: tables, store: store, channels: channels, node: node.info,
		balancer: balancer, declarer: services.declarer,
	})
	clusterDrain := start(r, &clusterDrainPart{
		cfg: cfg, log: log, clock: clock, tables: tables, store: store, channels: channels, balancer: balancer,
	})
	r.problems.Register(a.gatewayRows.problems, gatewayObjects.problems)

	a.policies = &policiesPart{
		cfg: cfg, log: log, clock: clock, tables: tables, cilium: ciliumSetup{wireGuardPorts: cfg.Encryption.Ports},
		store: store, channels: channels, node: node.info, own: node.own, encryptInCluster: node.encryptInCluster,
		balancer: balancer,
	}
	start(r, simPart(a.startPolicies))
	start(r, simPart(a.startPods))
	renumberer := pods.New(pods.Config{Tables: tables, Log: log, File: filepath.Join(cfg.StateDir, "endpoints.json")})
	start(r, &identityRenewalPart{log: log, roster: roster, allocator: a.identities.allocator, pods: renumberer})
	start(r, simPart(a.reportWithheld))
	start(r, simGatewayAPIPart{&gatewayAPIPart{
		cfg: cfg, tables: tables, gatewayObjects: gatewayObjects.objects, gatewayRows: rows, policies: a.policies.enforcer,
		certificates: a.gatewayRows.certificates,
	}})
	start(r, simPart(a.startKubernetes))

	a.peering = &peeringPart{
		cfg: cfg, log: log, clock: clock, tables: tables, refusals: refusals, store: store, etcd: new(etcdPart),
		channels: channels, transit: transit, node: node.info, signingKey: node.signingKey, claims: node.claims,
		policies: a.policies.enforcer,
	}
	start(r, simPart(a.startPeering))
	prune := start(r, &prunePart{
		channels: channels, transit: transit, tunnels: tunnelDeriver, own: node.own, balancer: balancer,
		wakeGatewayPath: func() {},
	})
	followers := start(r, &followersPart{
		cfg: cfg, log: log, clock: clock, tables: tables, refusals: refusals, roster: roster, channels: channels,
		transit: transit, origin: origin, blackholes: m.kernel, claims: node.claims, own: node.own, lastKnown: lastKnown,
		gatewayRows: rows, balancer: balancer, allocator: a.identities.allocator, exporter: a.exporter, prune: prune,
	})
	a.peers = &peersPart{
		cfg: cfg, log: log, clock: clock, tables: tables, refusals: refusals, credentials: &credentialsPart{cfg: cfg},
		channels: channels, transit: transit, node: node.info, claims: node.claims, own: node.own, lastKnown: lastKnown,
		peering: a.peering.service, peerWatches: &a.peering.watches, peerApplied: &a.peering.applied,
		prune: prune, followers: followers,
		tunnelPorts: &tunnels.Ports{Tables: tables, Cluster: m.Cluster, Mode: identity.EncryptOff},
	}
	start(r, simPart(a.startPeers))
	start(r, &clusterDrainAPIPart{drainer: clusterDrain.drainer, peers: a.peers.watches})

	a.vacate = &vacatePart{cfg: cfg, log: log, tables: tables, channels: channels, own: node.own, balancer: balancer}
	start(r, simPart(a.startReconcilers))
	start(r, simPart(func(_ context.Context, r *runner) error { return a.startAPI(r, services.declarer) }))
}

// simGatewayAPIPart leaves its routes to the API server, if there is one.
type simGatewayAPIPart struct{ *gatewayAPIPart }

func (p simGatewayAPIPart) Start(ctx context.Context, r *runner) error {
	if p.cfg.Kubernetes.Enabled() {
		return nil
	}
	return p.gatewayAPIPart.Start(ctx, r)
}

// simStateDirPart does not probe the disk, which would take a tenth of the time.
type simStateDirPart struct{ *stateDirPart }

func (p simStateDirPart) Start(_ context.Context, r *runner) error {
	r.problems.Register(p.problems)
	return nil
}

type simEtcdPart struct{ *simAgent }

func (a simEtcdPart) Close() error { return a.etcd.Close() }

func (a simEtcdPart) Start(context.Context, *runner) error {
	a.etcd = a.machine.world.etcds[a.cfg.Cluster.Name].client(a.machine)
	return nil
}

func (a *simAgent) startNode(_ context.Context, r *runner) error {
	m := a.machine
	return a.node.register(r, func(instance string, incarnation uint64) identity.Node {
		return withFlagsFor06(identity.Node{
			Cluster: m.Cluster, ClusterID: m.id, Name: m.Name, Instance: instance, Address: m.address,
			PodCIDRs: a.cfg.Node.PodCIDRs, MTU: 1450, GossipKey: publicKey(a.node.signingKey), Encryption: identity.EncryptOff,
			VXLANPort: a.cfg.Node.VXLANPort, PeeringPort: a.cfg.Peering.Port, Release: version.Current(),
			Incarnation: incarnation, Sequence: 1,
		})
	})
}

func (a *simAgent) startPolicies(ctx context.Context, r *runner) error {
	cfg, err := a.policies.config(ctx)
	if err != nil {
		return err
	}
	cfg.Maps = a.machine.kernel
	cfg.Announcer = nil

	r.Go(func(ctx context.Context) error { return a.policies.enforcer.Run(ctx, func() {}) })
	return a.policies.enforce(cfg, r)
}

// reportWithheld stands in for restrictionsPart, which needs the kernel.
func (a *simAgent) reportWithheld(_ context.Context, r *runner) error {
	r.problems.Register(func() (found problem.List) {
		read := a.tables.DB.ReadTxn()
		for _, namespace := range history.Namespaces {
			declared := a.tables.ServicesNamed(read, lb.Name{Namespace: namespace, Name: "web"})
			for _, w := range table.Withheld(a.tables, read, a.cfg.Cluster.Name, declared) {
				found = append(found, problem.New(problem.Withheld, "%s", w))
			}
		}
		return found
	})
	return nil
}

func (a *simAgent) startPods(ctx context.Context, r *runner) error {
	r.Go(a.runPods)
	return a.restorePods(ctx)
}

func (a *simAgent) dial(ctx context.Context, address string) (net.Conn, error) {
	return a.machine.world.network.dial(ctx, a.machine.address, address)
}

func (a *simAgent) startPeering(_ context.Context, r *runner) error {
	p := a.peering
	etcd := a.machine.world.etcds[a.cfg.Cluster.Name]
	node, err := p.nodeConfig()
	if err != nil {
		return err
	}
	node.Members = a.members
	node.RingApplied = func(context.Context, [][]byte) error { return nil }
	node.SealSecret = nil

	address := netip.AddrPortFrom(a.cfg.Node.Address, a.cfg.Peering.Port)
	cfg := p.config(address, node)
	cfg.Dial = func(ctx context.Context, _, address string) (net.Conn, error) { return a.dial(ctx, address) }
	cfg.Ring = etcd.currentRing
	cfg.Adopt = etcd.adoptRing
	cfg.Verify = a.verify
	cfg.Networks = nil
	cfg.ServeEtcdProxy = nil
	cfg.Applied = nil
	cfg.Forgotten = func(context.Context, string) error { return nil }
	cfg.Administer = func(context.Context, *pki.Authority) (peerstore.Administrator, error) {
		if !a.etcd.Status().Connected {
			return nil, kvstore.ErrUnavailable
		}
		return etcd, nil
	}

	p.listener = a.machine.world.network.listen(address)
	p.serve(cfg, r)
	return nil
}

// members has what gossip would know: a node is dead while it is cut off or has no agent.
func (a *simAgent) members() (m nodepoll.Members) {
	for node := range a.tables.Nodes.Objects(a.tables.DB.ReadTxn()) {
		if node.Cluster != a.cfg.Cluster.Name || node.Local {
			continue
		}
		conn, err := a.dial(context.Background(), a.cfg.peeringAt(node.Address))
		if err != nil {
			m.Dead = append(m.Dead, node)
			continue
		}
		conn.Close()
		m.Live = append(m.Live, node)
	}
	return m
}

// verify passes once the peer's etcd has been read, since there are no packets to send.
func (a *simAgent) verify(ctx context.Context, peer records.Peer, _ bool, _ func(peercheck.Check)) error {
	for {
		c := a.channels.Get(peer.Name())
		if c != nil && c.Peer().User == peer.User && c.Follower.State().Synced {
			return nil
		}
		if !wait.Sleep(ctx, 100*time.Millisecond) {
			return ctx.Err()
		}
	}
}

func (a *simAgent) startPeers(ctx context.Context, r *runner) error {
	cfg := a.peers.config(ctx)
	cfg.Gossip = simHealthy{}
	cfg.Links = simHealthy{}
	cfg.Dial = a.dial
	cfg.Networks = func() ([]addressplan.Network, error) { return nil, nil }
	cfg.Interfaces = nil
	cfg.Guard = nil
	cfg.SetScopes = nil
	cfg.OpenStore = func(c *peers.Channel) kvstore.Store {
		etcd := a.machine.world.etcds[c.Cluster]
		return &simPeerStore{Memory: etcd.client(a.machine), etcd: etcd, user: func() string { return new(c.Peer()).OwnUser() }}
	}
	return a.peers.watch(ctx, cfg, r)
}

func (a *simAgent) startReconcilers(ctx context.Context, r *runner) error {
	t := a.tables
	m := a.machine
	k := a.machine.kernel
	addresses := k.addressMap()
	targets := k.targetMap()
	a.vacate.protect(r, addresses, targets)

	p := &reconcilersPart{
		log: a.log, tables: t, channels: a.channels, node: a.node.info, vacate: a.vacate.guard,
		vacateTargets: &a.vacate.targets,
	}
	addReconciler(p, r, "tunnels", t.Tunnels, k.tunnelMap(), nil)

	// The delay is outside the guard, because fake time stands still while a mutex is awaited.
	guard := maySlow(m, "addresses", a.vacate.guard)
	addReconciler(p, r, "addresses", t.Addresses, guard, func(c *reconcile.Reconciler[identity.Address]) {
		p.configureAddresses(c, addresses)
		c.UpdateAll = guard.batches(c.UpdateAll)
	})

	addReconciler(p, r, "endpoints", t.Endpoints, maySlow(m, "endpoints", k.endpointMap()), configureEndpoints)
	addReconciler(p, r, "frontends", t.Frontends, reconcile.Chain[lb.Frontend]{services.TargetsFirst{Tables: t}, k.frontendMap(targets)}, nil)
	p.addTargets(r, maySlow(m, "targets", targets), targets)
	addReconciler(p, r, "publications", t.Publications, maySlow(m, "publications", &clustermesh.Publisher{Store: a.etcd, Node: a.node.info}), nil)
	return nil
}

func (a *simAgent) startAPI(r *runner, declarer serviceapi.Declarer) error {
	if a.cfg.Kubernetes.Enabled() {
		declarer = a.machine.world.apiServer
	}

	watches := a.peers.watches
	self := a.node.info
	serviceAPI := &serviceapi.API{
		Tables: a.tables, Node: self, Declarer: declarer, L7: simHealthy{}, Peers: watches.List,
		LacksMaglev: func(lb.PortKey) bool { return false },
	}
	peerAPI := &peerapi.API{
		Tables: a.tables, Self: self.NodeName(), Channels: a.channels, Peers: watches, Certs: watches.Certs,
		StatesSeen: r.problems.PeerStatesSeen, Now: a.clock.Now,
		Transit:  func() transit.Status { return transit.Status{} },
		Returned: func(string) time.Time { return time.Time{} },
	}
	serviceAPI.Register(&r.api)
	peerAPI.Register(&r.api)
	r.problems.RegisterSection(problems.Encryption, a.encryption.Section)

	socket := netip.AddrPortFrom(a.machine.address, 1)
	listener := a.machine.world.network.listen(socket)
	a.client = api.NewDialingClient(a.machine.String(), func(ctx context.Context) (net.Conn, error) {
		return a.dial(ctx, socket.String())
	})
	r.Go(func(ctx context.Context) error {
		close(a.started)
		cfg := server.Config{Node: self, Tables: a.tables, Problems: &r.problems, Sections: &r.api}
		return server.New(cfg).Serve(ctx, listener)
	})
	return nil
}

// simHealthy stands in for the parts that status reads. They report no problem, so
// that only the control plane can explain one.
type simHealthy struct {
	peers.Links
}

func (simHealthy) Overview() gossip.Overview               { return gossip.Overview{} }
func (simHealthy) Shares(bool) map[lb.PortKey]*api.Serving { return nil }
func (simHealthy) SetPeers([]string)                       {}
func (simHealthy) Open(string)                             {}
func (simHealthy) NodesToAsk(string) []identity.Node       { return nil }
func (simHealthy) Close(string)                            {}
func (simHealthy) Path(string, bool) api.Path              { return api.Path{OK: true, Known: true} }

func (simHealthy) Probe(context.Context, netip.AddrPort) (time.Duration, error) { return 0, nil }
