package agent

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	"causeway/identity"
	"causeway/tunnel/transit"
)

const (
	// transitRefresh is how often a transit node looks up etcd's addresses, and
	// transitLookup how long that may take.
	transitRefresh = 15 * time.Second
	transitLookup  = 2 * time.Second
	// transitPause is the minimum interval between two configurations.
	transitPause = 20 * time.Millisecond
	// transitAPIs is how many agents a transit node tries for the peering API.
	transitAPIs = 8
)

// transitConfigurer derives the transit configuration from the peer records and
// the cluster's nodes.
type transitConfigurer struct {
	*agent
	// configured is called after each configuration.
	configured func()

	// restored is true if the agent started with the transit nodes of its last run.
	restored  bool
	preferred bool
	store     []string
	resolved  time.Time
}

func (c *transitConfigurer) run(ctx context.Context) error {
	c.preferred = c.node.Transit.Preferred
	if before := c.transit.Config(); before != nil {
		c.store, c.restored = before.Services[transit.Store], len(before.Relays) > 0
	}
	for {
		start, txn, t := time.Now(), c.tables.DB.ReadTxn(), c.tables
		c.followLabel(ctx)
		var nodesChanged, livenessChanged <-chan struct{}
		var cfg *transit.Config
		if peers := c.peersByTransit(); len(peers) > 0 || c.cfg.Transit.Port != 0 {
			own := c.cfg.Cluster.Name + "/"
			_, nodesChanged = t.Nodes.PrefixWatch(txn, t.Nodes.ByKey(own))
			_, livenessChanged = t.Liveness.PrefixWatch(txn, t.Liveness.ByKey(own))
			cfg = c.derive(ctx, peers)
		}
		c.transit.Release(func(n transit.Node) bool {
			_, _, known := t.Nodes.Get(txn, t.Nodes.ByKey(identity.NodeName(n).String()))
			return !known && c.channels.Settled(n.Cluster)
		})
		refresh := transitRefresh
		if err := c.transit.Configure(cfg); err != nil {
			c.log.Error("failed to configure transit; will retry", "error", err)
			refresh = time.Second
		}
		c.configured()
		// In a large cluster that keeps changing, this takes a tenth of a CPU at most.
		pause := time.After(min(max(transitPause, 10*time.Since(start)), 500*time.Millisecond))
		select {
		case <-c.transit.Kicked():
		case <-nodesChanged:
		case <-livenessChanged:
		case <-time.After(refresh):
		case <-ctx.Done():
			return nil
		}
		<-pause
	}
}

// followLabel publishes the Node's label, unless the configuration decides.
func (c *transitConfigurer) followLabel(ctx context.Context) {
	if c.kubernetes == nil || c.cfg.Transit.Node != nil {
		return
	}
	if node, known := c.kubernetes.OwnNode(); known && node.Transit != c.preferred {
		c.preferred = node.Transit
		c.local.SetTransitPreferred(ctx, node.Transit)
	}
}

func (c *transitConfigurer) peersByTransit() (peers []transit.Peer) {
	for _, channel := range c.channels.OfPeers() {
		record := channel.Peer()
		if !record.ByTransit() || record.Transit == nil {
			continue
		}
		peer := transit.Peer{
			Cluster: channel.Cluster, ID: uint8(channel.ID), Addresses: record.Transit.Addresses,
			Transport: record.Transit.Transport,
		}
		for _, key := range record.Transit.Keys {
			peer.Keys = append(peer.Keys, key.Key)
		}
		peers = append(peers, peer)
	}
	return peers
}

// derive returns the configuration, or nil if this node needs no process.
func (c *transitConfigurer) derive(ctx context.Context, peers []transit.Peer) *transit.Config {
	cfg := &transit.Config{Peers: peers}
	// An etcd that was empty counts as synced only after a grace period, which
	// matters only if there is an earlier configuration to protect.
	if c.channels.IsSynced(c.cfg.Cluster.ID) || !c.restored && c.own().Follower.State().Synced {
		c.addCluster(ctx, cfg)
	} else if before := c.transit.Config(); before != nil {
		// The tables are incomplete, perhaps for as long as etcd is down.
		cfg.Relays, cfg.Nodes, cfg.Guests, cfg.Services = before.Relays, before.Nodes, before.Guests, before.Services
	}
	cfg.Node = c.cfg.Node.Name
	if cfg.IsRelay() {
		return cfg
	}
	if len(peers) == 0 {
		return nil
	}
	for i := range peers {
		peers[i].Keys, peers[i].Addresses = nil, nil
	}
	return cfg
}

// addCluster adds the transit nodes and, if this node is one, the nodes,
// services and guests that it serves.
func (c *transitConfigurer) addCluster(ctx context.Context, cfg *transit.Config) {
	txn, t := c.tables.DB.ReadTxn(), c.tables
	var candidates []transit.Candidate
	var members []transit.Member
	nodes := map[string]identity.Node{}
	apis := []string{c.peeringAt(c.cfg.Node.Address)}
	for row := range t.Nodes.Prefix(txn, t.Nodes.ByKey(c.cfg.Cluster.Name+"/")) {
		n, state := row.Object, identity.NodeAlive
		if life, _, ok := t.Liveness.Get(txn, t.Liveness.ByKey(n.NodeName().String())); ok {
			state = life.Object.State
		}
		if state == identity.NodeAlive && !n.Local && n.PeeringPort != 0 && len(apis) < transitAPIs {
			apis = append(apis, netip.AddrPortFrom(n.Address, n.PeeringPort).String())
		}
		if len(n.Transit.Key) == 0 {
			continue
		}
		nodes[n.Name], members = n, append(members, transit.Member{Name: n.Name, Key: n.Transit.Key})
		if n.Transit.Port != 0 {
			down := state != identity.NodeAlive && state != identity.NodeAgentDown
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
	if !slices.ContainsFunc(cfg.Relays, func(m transit.Member) bool { return m.Name == c.cfg.Node.Name }) {
		return
	}
	cfg.Nodes = members
	cfg.Services = map[transit.Service][]string{transit.Store: c.storeAddresses(ctx), transit.PeeringAPI: apis}
	for _, guest := range c.peering.TransitGuests() {
		cfg.Guests = append(cfg.Guests, transit.Guest{Key: guest.Key, Expires: guest.Expires})
	}
}

// storeAddresses returns where this node reaches etcd, as host:port. If a
// lookup fails, the last result stands.
func (c *transitConfigurer) storeAddresses(ctx context.Context) []string {
	if time.Since(c.resolved) < transitRefresh && len(c.store) > 0 {
		return c.store
	}
	ctx, cancel := context.WithTimeout(ctx, transitLookup)
	defer cancel()
	c.resolved = time.Now()
	endpoints, err := c.resolveEndpoints(ctx, c.cfg.KVStore.Endpoints)
	if err != nil {
		c.log.Debug("failed to look up etcd for transit peers; will retry", "error", err)
		return c.store
	}
	c.store = nil
	for _, endpoint := range endpoints {
		c.store = append(c.store, strings.TrimSuffix(strings.TrimPrefix(endpoint, "https://"), "/"))
	}
	return c.store
}
