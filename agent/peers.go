package agent

import (
	"context"
	"log/slog"
	"net/netip"

	"causeway/agent/internal/exports"
	"causeway/agent/internal/history"
	"causeway/agent/internal/links"
	"causeway/agent/internal/outages"
	"causeway/agent/internal/peerapi"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/problems"
	"causeway/agent/internal/tunnels"
	"causeway/agent/internal/wallclock"
	"causeway/clustermesh"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/observe/api"
	"causeway/tunnel/transit"
)

// peersPart watches the peers' etcds: those saved by the previous run at once, and
// then those in the peer records. It also renews the certificates for them.
//
// Its followers run from Start on, so every part that they call comes before it.
type peersPart struct {
	noClose
	cfg           Config
	log           *slog.Logger
	clock         wallclock.Clock
	tables        *table.Tables
	refusals      *table.Refusals
	credentials   *credentialsPart
	etcd          *etcdPart
	channels      *peers.Channels
	transit       *transit.Client
	tunnelPorts   *tunnels.Ports
	node          identity.Node
	claims        *clustermesh.Claims
	own           *clustermesh.Own
	lastKnown     *lastKnownPart
	links         *links.Links
	gossip        *gossip.Gossip
	outageMonitor *outages.Monitor
	peering       *peering.Service
	networks      func() ([]addressplan.Network, error)
	peerWatches   *callback[peerWatches]
	peerApplied   *callback[func(peer string, left leftovers) records.Applied]
	prune         *prunePart
	followers     *followersPart
	scopes        *exports.ScopeWriter

	watches *peers.Peers
}

func (p *peersPart) Start(ctx context.Context, r *runner) error {
	if err := p.watch(ctx, p.config(ctx), r); err != nil {
		return err
	}
	r.problems.Register(p.watches.Certs.Problems)
	r.Go(p.watches.Certs.Run)
	return nil
}

func (p *peersPart) config(ctx context.Context) peers.Config {
	k := p.cfg.KVStore
	service := p.peering
	var attached func() ([]netip.Prefix, error)
	if p.cfg.Joined {
		attached = p.cfg.attachedNetworks
	}

	return peers.Config{
		Attached: attached, Interfaces: interfaces, SubnetsChanged: p.followers.rangesChanged,
		Self: p.node.NodeName(), Channels: p.channels, Tables: p.tables, Refusals: p.refusals,
		Claims: p.claims,
		Dir:    p.cfg.peersDir(), Quota: p.cfg.Peering.Quota, MeshPort: p.cfg.Gossip.MeshPort,
		Endpoints: k.Endpoints, CAFile: k.CAFile, CertFile: k.CertFile, KeyFile: k.KeyFile,
		RenewOwn: p.credentials.renewOwn(), TryCert: p.etcd.tryCert,
		Follow: p.followers.newFollower, Changed: p.changed, Networks: p.networks,
		Peering: service, DialProxy: service.DialEtcdProxy, StoreDialer: service.StoreDialer,
		OwnTransit: service.OwnTransit, RTT: service.RTT, WatchAccess: service.Decisions.WatchAccess,
		DynamicAddress: p.cfg.Node.Interface != "",
		Aliased:        func(ids []int) { p.own.SetAliased(ctx, ids) },
		TransitStatus:  func(cluster string) transit.PeerStatus { return p.transit.Status().Peer(cluster) },
		Gossip:         p.gossip, Links: p.links, Ports: p.tunnelPorts, Now: p.clock.Now, Log: p.log,
		CheckNodes: p.outageMonitor.CheckCluster, Guard: p.scopes.Guard, SetScopes: p.gossip.SetScopes,
	}
}

func (p *peersPart) watch(ctx context.Context, cfg peers.Config, r *runner) error {
	p.watches = peers.New(ctx, cfg)
	p.peerWatches.set(p.watches)
	p.peerApplied.set(p.applied)

	if err := p.watches.Restore(); err != nil {
		return err
	}
	r.problems.RegisterSection(problems.Stores, func(s *api.Status) problem.List {
		return cfg.Channels.Section(s, cfg.Refusals)
	})
	r.problems.Register(p.watches.Problems, p.watches.Impairments, p.watches.Waiting)
	r.GoNow(p.watches.Run)
	return nil
}

// changed updates the state that depends on the set of peers.
func (p *peersPart) changed() {
	p.lastKnown.removeFormerPeers()
	p.transit.Kick()
	p.followers.rangesChanged()
	p.prune.pruneAll()
}

// peerAPIPart serves the peers' states, their certificates and their troubleshooting.
type peerAPIPart struct {
	noClose
	clock         wallclock.Clock
	tables        *table.Tables
	channels      *peers.Channels
	transit       *transit.Client
	node          identity.Node
	history       *history.Recorder
	gossip        *gossip.Gossip
	outageMonitor *outages.Monitor
	peers         *peers.Peers
}

func (p *peerAPIPart) Start(_ context.Context, r *runner) error {
	peerAPI := &peerapi.API{
		Tables: p.tables, Self: p.node.NodeName(), Channels: p.channels, Now: p.clock.Now,
		Peers: p.peers, Certs: p.peers.Certs, Transit: p.transit.Status,
		StatesSeen: r.problems.PeerStatesSeen, Returned: p.history.PeerReturned,
		Unreachable: func() []api.Unreachable { return p.outageMonitor.List(p.gossip.Overview().Unreachable) },
	}
	peerAPI.Register(&r.api)
	return nil
}
