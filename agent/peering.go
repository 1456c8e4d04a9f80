package agent

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strconv"
	"time"

	"causeway/agent/internal/fanout"
	"causeway/agent/internal/keyring"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/policies"
	"causeway/agent/internal/strays"
	"causeway/agent/internal/tunnels"
	"causeway/agent/internal/wallclock"
	"causeway/clustermesh"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/observe/api"
	"causeway/tunnel/transit"
	"causeway/tunnel/underlay"
)

// maxTokenEndpoints is the number of nodes listed in a token, so that it stays
// usable if one is down.
const maxTokenEndpoints = 4

// peeringPart serves the inter-cluster API, and connects and disconnects peers.
type peeringPart struct {
	cfg           Config
	log           *slog.Logger
	clock         wallclock.Clock
	tables        *table.Tables
	refusals      *table.Refusals
	cilium        ciliumSetup
	store         kvstore.Store
	etcd          *etcdPart
	idAssigned    bool
	renumber      func(context.Context, identity.ClusterID) error
	channels      *peers.Channels
	transit       *transit.Client
	bpf           *datapath.Datapath
	reachedIPs    *underlay.Reached
	proofs        *tunnels.Proofs
	node          identity.Node
	signingKey    ed25519.PrivateKey
	claims        *clustermesh.Claims
	fanout        *fanout.Mesh
	flowTransport *callback[flowTransport]
	policies      *policies.Policies
	askPolicy     *callback[func(context.Context, records.Peer, []byte) ([]byte, error)]
	gossip        *gossip.Gossip
	setSealSecret func([]byte)
	keyring       *keyring.Syncer

	// watches follows the peers' etcds, which it reaches through the service.
	watches callback[peerWatches]
	// applied reports how much of a peer's record is in effect on this node.
	applied callback[func(peer string, left leftovers) records.Applied]

	service *peering.Service
	// signer is nil if this agent signs its server certificates itself.
	signer   pki.Signer
	listener net.Listener
	strays   strays.Tracker
}

// peerWatches reports on this node's connections to peers.
type peerWatches interface {
	Verify(ctx context.Context, peer records.Peer, wait bool, report func(peercheck.Check)) error
	Word(peer string) peering.Report
	ProbedRTT(peer string) time.Duration
}

func (p *peeringPart) Start(_ context.Context, r *runner) (err error) {
	r.require(&p.watches, &p.applied)

	address := netip.AddrPortFrom(p.cfg.Node.Address, p.cfg.Peering.Port)
	if p.listener, err = net.Listen("tcp", address.String()); err != nil {
		return fmt.Errorf("peering API: %w; choose another peering.port, or stop the process that uses it", err)
	}
	node, err := p.nodeConfig()
	if err != nil {
		return errors.Join(err, p.Close())
	}

	p.serve(p.config(address, node), r)
	p.flowTransport.set(p.service)
	p.askPolicy.set(p.service.AskPolicy)

	r.problems.Register(p.service.Keys.Problems)
	r.Go(func(ctx context.Context) error { return p.keyring.RepairPeers(ctx, p.service.Keys.Repair) })
	r.Go(func(ctx context.Context) error { return p.proofs.Run(ctx, p.proveAddress) })
	r.ReportResources(p.aliasUsage)
	r.Go(infallible(p.reachedIPs.Run))
	return nil
}

func (p *peeringPart) serve(cfg peering.Config, r *runner) {
	p.service = peering.New(cfg)
	if p.cfg.nodeCredentials() {
		p.signer = p.service.SignServer
	}
	if p.idAssigned {
		p.service.Renumber = p.renumber
	}

	r.api.AddRoutes(p.caHolderRoutes().Handle)
	r.api.AddToStatus(func(s *api.Status) { s.FormerPeers = p.service.Decisions.FormerPeers() })
	r.problems.Register(p.service.Problems, p.service.Decisions.Problems, p.service.MergeProblems)
	r.Go(func(ctx context.Context) error { return p.service.Run(ctx, p.listener) })
}

func (p *peeringPart) Close() error {
	_ = p.listener.Close() // the service has closed it, unless a part failed to start
	return nil
}

func (p *peeringPart) config(address netip.AddrPort, node *peering.NodeConfig) peering.Config {
	c := p.cfg
	member := p.gossip
	left := leftovers{tables: p.tables, channels: p.channels, bpf: p.bpf}
	return peering.Config{
		Self: p.node.NodeName(), Mesh: c.Gossip.Mesh, Cluster: p.claims.Self,
		Store: p.store, StoreEndpoints: c.Peering.StoreEndpoints, Resolve: p.etcd.resolveEndpoints,
		Address: address, Endpoints: p.endpoints, Known: p.endpointsOf, Exposure: p.exposure,
		TransitEndpoints: c.Peering.TransitEndpoints, DialTransit: p.dialTransit,
		TransitChanged: p.transit.Kick, TransitProxy: c.Transit.LoadProxy,
		Administer: p.administer, Aliases: c.Peering.Aliases, Networks: p.networksToAvoid, Reached: p.reached,
		Ring:  member.Ring,
		Adopt: member.AdoptRing,
		Verify: func(ctx context.Context, peer records.Peer, wait bool, report func(peercheck.Check)) error {
			return p.watches.get().Verify(ctx, peer, wait, report)
		},
		Report:       func(peer string) peering.Report { return p.watches.get().Word(peer) },
		ProbedRTT:    func(peer string) time.Duration { return p.watches.get().ProbedRTT(peer) },
		Forgotten:    left.await,
		Applied:      func(peer string) records.Applied { return p.applied.get()(peer, left) },
		AnswerPolicy: p.policies.Answer, AnswerFlows: p.fanout.Answer,
		ServeEtcdProxy: p.channels.ServeEtcdProxy,
		Follows: func(cluster, user string) bool {
			c := p.channels.Get(cluster)
			return c != nil && !c.Local && c.Peer().User == user
		},
		Node: node, Now: p.clock.Now, Log: p.log.With("from", "peering"),
	}
}

// proveAddress implements tunnels.Prover.
func (p *peeringPart) proveAddress(ctx context.Context, n identity.Node) error {
	channel := p.channels.Get(n.Cluster)
	if channel == nil {
		return fmt.Errorf("cluster %s is not connected", n.Cluster)
	}
	endpoint := netip.AddrPortFrom(n.Address, cmp.Or(n.PeeringPort, p.cfg.Peering.Port))
	return p.service.ProveAddress(ctx, channel.Peer(), endpoint)
}

func (p *peeringPart) dialTransit(ctx context.Context, cluster, service, address string) (net.Conn, error) {
	return p.transit.Dial(ctx, transit.Target{Cluster: cluster, Service: transit.Service(service), Address: address})
}

// endpoints returns this cluster's peering API endpoints: the configured
// ones, or else those of live nodes, this node first.
func (p *peeringPart) endpoints() []string {
	if len(p.cfg.Peering.Endpoints) > 0 {
		return p.cfg.Peering.Endpoints
	}
	out := []string{p.cfg.peeringAt(p.cfg.Node.Address)}
	for _, n := range liveNodes(p.tables, p.cfg.Cluster.Name) {
		if len(out) < maxTokenEndpoints && n.Address != p.cfg.Node.Address {
			out = append(out, p.cfg.peeringAt(n.Address))
		}
	}
	return out
}

// endpointsOf lists where a peer's API may be served besides the endpoints
// in its record. Most clusters use the same port.
func (p *peeringPart) endpointsOf(cluster string) (out []string) {
	for _, n := range liveNodes(p.tables, cluster) {
		if n.Path != identity.PathTransit {
			out = append(out, p.cfg.peeringAt(n.Location()))
		}
	}
	return out
}

// peeringAt returns the peering API's endpoint on the node with the given IP.
func (c *Config) peeringAt(address netip.Addr) string {
	return net.JoinHostPort(address.String(), strconv.Itoa(int(c.Peering.Port)))
}

// administer connects to the local etcd as root.
func (p *peeringPart) administer(ctx context.Context, authority *pki.Authority) (peerstore.Administrator, error) {
	endpoints := p.cfg.KVStore.Endpoints
	if p.etcd.slots != nil {
		endpoints = p.etcd.slots
	}
	root, err := castore.RootConfig(endpoints, authority, p.clock.Now())
	if err != nil {
		return nil, err
	}
	root.Log, root.Dial = p.log, p.etcd.dialer()
	access, err := etcd.OpenAccess(ctx, root)
	if err != nil {
		return nil, fmt.Errorf("users of the local etcd: %w", err)
	}
	return access, nil
}
