package agent

import (
	"context"
	"log/slog"
	"net/netip"

	"causeway/agent/internal/peerapi"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/problems"
	"causeway/agent/internal/wallclock"
	"causeway/clustermesh/table"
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
	cfg         Config
	log         *slog.Logger
	clock       wallclock.Clock
	tables      *table.Tables
	refusals    *table.Refusals
	credentials *credentialsPart
	etcd        *etcdPart
	store       *storePart
	transit     *transitPart
	encryption  *encryptionPart
	node        *nodePart
	lastKnown   *lastKnownPart
	probes      *probesPart
	gossip      *gossipPart
	outages     *outagesPart
	peering     *peeringPart
	prune       *prunePart
	followers   *followersPart
	scopes      *scopesPart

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
	service := p.peering.service
	var attached func() ([]netip.Prefix, error)
	if p.cfg.Joined {
		attached = p.cfg.attachedNetworks
	}

	return peers.Config{
		Attached: attached, Interfaces: interfaces, SubnetsChanged: p.followers.rangesChanged,
		Self: p.node.info.NodeName(), Channels: p.store.channels, Tables: p.tables, Refusals: p.refusals,
		Claims: p.node.claims,
		Dir:    p.cfg.peersDir(), Quota: p.cfg.Peering.Quota, MeshPort: p.cfg.Gossip.MeshPort,
		Endpoints: k.Endpoints, CAFile: k.CAFile, CertFile: k.CertFile, KeyFile: k.KeyFile,
		RenewOwn: p.credentials.renewOwn(), TryCert: p.etcd.tryCert,
		Follow: p.followers.newFollower, Changed: p.changed, Networks: p.peering.networks,
		Peering: service, DialProxy: service.DialEtcdProxy, StoreDialer: service.StoreDialer,
		OwnTransit: service.OwnTransit, RTT: service.RTT, WatchAccess: service.Decisions.WatchAccess,
		DynamicAddress: p.cfg.Node.Interface != "",
		Aliased:        func(ids []int) { p.node.own.SetAliased(ctx, ids) },
		TransitStatus:  func(cluster string) transit.PeerStatus { return p.transit.client.Status().Peer(cluster) },
		Gossip:         p.gossip.member, Links: p.probes.links, Ports: p.encryption.ports, Now: p.clock.Now, Log: p.log,
		CheckNodes: p.outages.monitor.CheckCluster, Guard: p.scopes.keeper.Guard, SetScopes: p.gossip.member.SetScopes,
	}
}

func (p *peersPart) watch(ctx context.Context, cfg peers.Config, r *runner) error {
	p.watches = peers.New(ctx, cfg)
	p.peering.watches.set(p.watches)
	p.peering.applied.set(p.applied)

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
	p.transit.client.Kick()
	p.followers.rangesChanged()
	p.prune.pruneAll()
}

// peerAPIPart serves the peers' states, their certificates and their troubleshooting.
type peerAPIPart struct {
	noClose
	clock   wallclock.Clock
	tables  *table.Tables
	store   *storePart
	transit *transitPart
	node    *nodePart
	history *historyPart
	gossip  *gossipPart
	outages *outagesPart
	peers   *peersPart
}

func (p *peerAPIPart) Start(_ context.Context, r *runner) error {
	peerAPI := &peerapi.API{
		Tables: p.tables, Self: p.node.info.NodeName(), Channels: p.store.channels, Now: p.clock.Now,
		Peers: p.peers.watches, Certs: p.peers.watches.Certs, Transit: p.transit.client.Status,
		StatesSeen: r.problems.PeerStatesSeen, Returned: p.history.recorder.PeerReturned,
		Unreachable: func() []api.Unreachable { return p.outages.monitor.List(p.gossip.member.Overview().Unreachable) },
	}
	peerAPI.Register(&r.api)
	return nil
}
