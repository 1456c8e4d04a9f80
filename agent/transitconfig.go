package agent

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"time"

	"causeway/agent/internal/peers"
	"causeway/clustermesh"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/k8s/watch"
	"causeway/tunnel/transit"
)

const (
	// transitRefresh is how often a transit node looks up etcd's addresses, and
	// transitLookupTimeout how long that may take.
	transitRefresh       = 15 * time.Second
	transitLookupTimeout = 2 * time.Second
	// transitMinInterval is the minimum interval between two configurations.
	transitMinInterval = 20 * time.Millisecond
	// maxTransitAPIs is how many agents a transit node tries for the peering API.
	maxTransitAPIs = 8
)

// transitConfigPart derives the transit configuration from the peer records and
// the cluster's nodes.
type transitConfigPart struct {
	noClose
	cfg               Config
	log               *slog.Logger
	tables            *table.Tables
	etcd              *etcdPart
	channels          *peers.Channels
	transit           *transit.Client
	transitConfigured chan struct{}
	node              identity.Node
	own               *clustermesh.Own
	kubernetes        *watch.Source
	peering           *peering.Service

	// restored is true if the agent started with the transit nodes of its last run.
	restored bool
	// role is what this node has published.
	role identity.NodeTransit
	// etcdAddresses is the result of the lookup at the time resolved.
	etcdAddresses []string
	resolved      time.Time
}

func (p *transitConfigPart) Start(_ context.Context, r *runner) error {
	r.Go(p.run)
	return nil
}

func (p *transitConfigPart) run(ctx context.Context) error {
	p.role = p.node.Transit
	if before := p.transit.Config(); before != nil {
		p.etcdAddresses = before.Services[transit.Store]
		p.restored = len(before.Relays) > 0
	}
	for {
		start := time.Now()
		txn := p.tables.DB.ReadTxn()
		t := p.tables
		p.followLabels(ctx)
		var nodesChanged, livenessChanged <-chan struct{}
		var cfg *transit.Config
		if peers := p.peersByTransit(); len(peers) > 0 || p.cfg.Transit.Port != 0 {
			own := p.cfg.Cluster.Name + "/"
			_, nodesChanged = t.Nodes.PrefixWatch(txn, t.Nodes.ByKey(own))
			_, livenessChanged = t.Liveness.PrefixWatch(txn, t.Liveness.ByKey(own))
			cfg = p.derive(ctx, peers)
		}
		p.transit.Release(func(n transit.Node) bool {
			_, _, known := t.Nodes.Get(txn, t.Nodes.ByKey(identity.NodeName(n).String()))
			return !known && p.channels.Settled(n.Cluster)
		})
		refresh := transitRefresh
		if err := p.transit.Configure(cfg); err != nil {
			p.log.Error("failed to configure transit; will retry", "error", err)
			refresh = time.Second
		}
		wait.Notify(p.transitConfigured)
		// In a large cluster that keeps changing, this takes a tenth of a CPU at
		// most.
		pause := time.After(min(max(transitMinInterval, 10*time.Since(start)), 500*time.Millisecond))
		select {
		case <-p.transit.Kicked():
		case <-nodesChanged:
		case <-livenessChanged:
		case <-time.After(refresh):
		case <-ctx.Done():
			return nil
		}
		<-pause
	}
}

// followLabels publishes the Node's labels, unless the configuration decides.
func (p *transitConfigPart) followLabels(ctx context.Context) {
	if p.kubernetes == nil || p.cfg.Transit.Node != nil {
		return
	}
	node, known := p.kubernetes.OwnNode()
	if known && node.Transit != p.role.Preferred {
		p.role.Preferred = node.Transit
		p.own.SetTransitPreferred(ctx, node.Transit)
	}
	// A cluster that only dials out has no load balancer.
	excluded := p.role.Excluded
	port := p.cfg.Transit.ClusterPort
	if node.There {
		excluded = node.Excluded && p.cfg.Transit.Port != 0
	}
	// The node withdraws its port, so that the others do not choose it.
	switch {
	case !excluded || p.role.Preferred:
	case !p.knowsNodes():
		port = p.role.Port
	case p.hasIncludedCandidate():
		port = 0
	}
	if excluded != p.role.Excluded || port != p.role.Port {
		p.role.Excluded = excluded
		p.role.Port = port
		p.own.SetTransitExcluded(ctx, excluded, port)
	}
}

// hasIncludedCandidate reports whether another live node, which load balancers
// use, can be a transit node.
func (p *transitConfigPart) hasIncludedCandidate() bool {
	txn := p.tables.DB.ReadTxn()
	t := p.tables
	for row := range t.Nodes.Prefix(txn, t.Nodes.ByKey(p.cfg.Cluster.Name+"/")) {
		n := &row.Object
		if n.Local || n.Transit.Port == 0 || n.Transit.Excluded {
			continue
		}
		liveness, _, ok := t.Liveness.Get(txn, t.Liveness.ByKey(n.NodeName().String()))
		if !ok || canRelay(liveness.Object.State) {
			return true
		}
	}
	return false
}

func canRelay(state identity.LivenessState) bool {
	return state == identity.NodeAlive || state == identity.NodeAgentDown
}

func (p *transitConfigPart) peersByTransit() (peers []transit.Peer) {
	for _, channel := range p.channels.OfPeers() {
		record := channel.Peer()
		link := record.Link(time.Now())
		if link == nil {
			continue
		}
		peer := transit.Peer{
			Cluster: channel.Cluster, ID: uint8(channel.ID), Addresses: link.Addresses, Transport: link.Transport,
		}
		for _, key := range link.Keys {
			peer.Keys = append(peer.Keys, key.Key)
		}
		peer.Spoke = record.Relays(p.cfg.Transit.Hub)
		if link.Hub != "" {
			peer.Hub = link.Hub
			peer.Addresses = nil
			peer.Keys = nil
		}
		peers = append(peers, peer)
	}
	return peers
}

// knowsNodes reports whether the tables have the cluster's nodes. An etcd that was
// empty counts as synced only after a grace period, which matters only if there
// is an earlier configuration to protect.
func (p *transitConfigPart) knowsNodes() bool {
	return wait.IsClosed(p.channels.OwnUsable()) || (!p.restored && p.channels.Own().Follower.State().Synced)
}

// derive returns the configuration, or nil if this node needs no process.
func (p *transitConfigPart) derive(ctx context.Context, peers []transit.Peer) *transit.Config {
	cfg := &transit.Config{Peers: peers}
	if p.knowsNodes() {
		p.addCluster(ctx, cfg)
	} else if before := p.transit.Config(); before != nil {
		// The tables are incomplete, perhaps for as long as etcd is down.
		cfg.Relays = before.Relays
		cfg.Nodes = before.Nodes
		cfg.Guests = before.Guests
		cfg.Services = before.Services
	}
	cfg.Node = p.cfg.Node.Name
	if cfg.IsRelay() {
		cfg.Proxy = p.cfg.Transit.LoadProxy()
		return cfg
	}
	if len(peers) == 0 {
		return nil
	}
	for i := range peers {
		peers[i].Keys = nil
		peers[i].Addresses = nil
	}
	return cfg
}

// addCluster adds the transit nodes and, if this node is one, the nodes,
// services and guests that it serves.
func (p *transitConfigPart) addCluster(ctx context.Context, cfg *transit.Config) {
	txn := p.tables.DB.ReadTxn()
	t := p.tables
	var candidates []transit.Candidate
	var members []transit.Member
	nodes := map[string]identity.Node{}
	apis := []string{p.cfg.peeringAt(p.cfg.Node.Address)}
	for row := range t.Nodes.Prefix(txn, t.Nodes.ByKey(p.cfg.Cluster.Name+"/")) {
		n := row.Object
		state := identity.NodeAlive
		if liveness, _, ok := t.Liveness.Get(txn, t.Liveness.ByKey(n.NodeName().String())); ok {
			state = liveness.Object.State
		}
		if state == identity.NodeAlive && !n.Local && len(apis) < maxTransitAPIs {
			apis = append(apis, netip.AddrPortFrom(n.Address, n.PeeringPort).String())
		}
		if len(n.Transit.Key) == 0 {
			continue
		}
		nodes[n.Name] = n
		members = append(members, transit.Member{Name: n.Name, Key: n.Transit.Key})
		if n.Transit.Port != 0 {
			down := !canRelay(state)
			candidates = append(candidates, transit.Candidate{Name: n.Name, Preferred: n.Transit.Preferred, Down: down})
		}
	}
	for _, chosen := range transit.Choose(candidates) {
		n := nodes[chosen.Name]
		cfg.Relays = append(cfg.Relays, transit.Member{
			Name: n.Name, Key: n.Transit.Key, Address: netip.AddrPortFrom(n.Address, n.Transit.Port),
			Preferred: n.Transit.Preferred,
		})
	}
	if !slices.ContainsFunc(cfg.Relays, func(m transit.Member) bool { return m.Name == p.cfg.Node.Name }) {
		return
	}
	cfg.Nodes = members
	cfg.Services = map[transit.Service][]string{transit.Store: p.storeAddresses(ctx), transit.PeeringAPI: apis}
	for _, guest := range p.peering.TransitGuests() {
		cfg.Guests = append(cfg.Guests, transit.Guest{Key: guest.Key, Expires: guest.Expires, Hub: guest.Hub})
	}
}

// storeAddresses returns where this node reaches etcd, as host:port. If a
// lookup fails, the last result stands.
func (p *transitConfigPart) storeAddresses(ctx context.Context) []string {
	if time.Since(p.resolved) < transitRefresh && len(p.etcdAddresses) > 0 {
		return p.etcdAddresses
	}
	ctx, cancel := context.WithTimeout(ctx, transitLookupTimeout)
	defer cancel()
	p.resolved = time.Now()
	endpoints, err := p.etcd.resolveEndpoints(ctx, p.cfg.KVStore.Endpoints)
	if err != nil {
		p.log.Debug("failed to look up etcd for transit peers; will retry", "error", err)
		return p.etcdAddresses
	}
	p.etcdAddresses = nil
	for _, endpoint := range endpoints {
		p.etcdAddresses = append(p.etcdAddresses, strings.TrimSuffix(strings.TrimPrefix(endpoint, "https://"), "/"))
	}
	return p.etcdAddresses
}
