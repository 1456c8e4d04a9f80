package peering

import (
	"context"
	"crypto/ed25519"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/gossipkeys"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/version"
	"causeway/kvstore"
)

// holderCluster is a cluster with node credentials. Its Service is the CA holder's.
type holderCluster struct {
	*cluster
	holder *Holder
	// agentConfig is the Config that the cluster had with shared credentials.
	agentConfig Config
	agent       *Service
	stopHolder  func()
	declared    declarations
	others      []*holderCluster // whose nodes its agents know
	// prepare changes the holder and the agents before they run.
	prepare []func(*Service)
}

func newHolderCluster(t *testing.T, name string, id identity.ClusterID) *holderCluster {
	return migrate(newCluster(t, name, id))
}

// migrate replaces a cluster's agent with a CA holder and an agent without the CA key.
func migrate(c *cluster, prepare ...func(*Service)) *holderCluster {
	c.stop()
	must(c.t, c.Store.Delete(c.t.Context(), castore.Key))
	c.storeRing()
	g := &holderCluster{cluster: c, agentConfig: c.Config, prepare: prepare}
	g.agent = g.addNode("node1", c.endpoint)
	g.startHolder()
	return g
}

func (c *cluster) storeRing() {
	must(c.t, c.Store.Put(c.t.Context(), gossipkeys.RingKey, records.Encode(gossipkeys.StoredRing(c.Ring()))))
}

func (c *cluster) storedKeys() [][]byte {
	ring, _, err := c.rings.readRing(c.t.Context())
	must(c.t, err)
	return ring.Keys
}

// background runs something until the test ends or stop is called.
func background(t testing.TB, run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(stop)
	return stop
}

func (g *holderCluster) startHolder() {
	cfg := g.agentConfig
	h := NewHolder(HolderConfig{
		Self: identity.NodeName{Cluster: cfg.Self.Cluster, Node: "holder"}, Authority: g.authority, Store: cfg.Store,
		Etcd:       cfg.StoreEndpoints,
		Administer: cfg.Administer, NodeCredentials: true, Now: cfg.Now, Log: cfg.Log,
	})
	h.rekeyPause = time.Millisecond
	// A node entry cannot have a loopback address.
	dial := h.network.Dial
	h.network.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		return dial(ctx, network, strings.Replace(address, "192.0.2.1:", "127.0.0.1:", 1))
	}
	for _, prepare := range g.prepare {
		prepare(h.Service)
	}
	g.holder = h
	g.Service = h.Service
	h.Declarations = &g.declared
	listener := mustGet[net.Listener](g.t)(net.Listen("tcp", "127.0.0.1:0"))
	g.stopHolder = background(g.t, func(ctx context.Context) error {
		return h.Run(ctx, listener, listener.Addr().String())
	})
	testenv.Eventually(g.t, "the holder and the agent know each other", func() bool {
		return len(h.agents.directory.endpoints("")) > 0 && len(g.agent.holders.addresses()) > 0
	})
}

// addNode registers a node and starts its agent.
func (g *holderCluster) addNode(name, address string) *Service {
	t := g.t
	cfg := g.agentConfig
	listener := mustGet[net.Listener](t)(net.Listen("tcp", address))
	public, private, err := ed25519.GenerateKey(nil)
	must(t, err)
	cfg.Self.Node, cfg.Administer, cfg.Address = name, nil, netip.MustParseAddrPort(listener.Addr().String())
	info := cfg.Cluster()
	must(t, cfg.Store.Put(t.Context(), identity.NodeKey(info.Name, name), identity.EncodeNode(identity.Node{
		Cluster: info.Name, ClusterID: info.ID, Name: name, Address: netip.MustParseAddr("192.0.2.1"), Instance: name,
		GossipKey: public, Release: version.Current(),
		PodCIDRs: []netip.Prefix{netip.PrefixFrom(info.PodCIDRs[0].Addr(), 24)}, PeeringPort: cfg.Address.Port(),
		Incarnation: 1, Sequence: 1,
	})))
	cfg.Follows = func(cluster, user string) bool {
		entry, err := cfg.Store.Get(context.Background(), records.PeerKey(cluster))
		p, _ := records.DecodePeer(entry.Key, entry.Value)
		return err == nil && p.User == user
	}
	if cfg.Applied == nil {
		cfg.Applied = func(cluster string) records.Applied { return appliedAtOnce(cfg.Store, cluster) }
	}
	cfg.AnswerFlows = func(_ context.Context, peer string, _ []byte, send func([]byte) error) error {
		return send([]byte(name + " for " + peer))
	}
	cfg.Node = &NodeConfig{
		Lookup: g.lookup, Describe: func(context.Context) Description { return Description{} },
		RingApplied: func(ctx context.Context, keys [][]byte) error { return cfg.Adopt(ctx, keys) },
		Credentials: mustGet[*NodeCredentials](t)(NewNodeCredentials(name, private, g.authority.Cert)),
	}
	agent := New(cfg)
	must(t, agent.Decisions.memory.Load(nil))
	for _, prepare := range g.prepare {
		prepare(agent)
	}
	background(t, func(ctx context.Context) error { return agent.Run(ctx, listener) })
	return agent
}

// appliedAtOnce is the Config.Applied of a node that never lags behind etcd.
func appliedAtOnce(store kvstore.Store, cluster string) records.Applied {
	entry, _ := store.Get(context.Background(), records.PeerKey(cluster))
	p, err := records.DecodePeer(entry.Key, entry.Value)
	if err != nil {
		return records.Applied{}
	}
	applied := p.Applied()
	applied.RealIPs = &p.RealIPs
	return applied
}

func (g *holderCluster) lookup(name identity.NodeName) (identity.Node, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, c := range append([]*holderCluster{g}, g.others...) {
		if entry, err := c.agentConfig.Store.Get(context.Background(),
			identity.NodeKey(name.Cluster, name.Node)); err == nil {
			n, err := identity.DecodeNode(entry.Key, entry.Value)
			return n, err == nil
		}
	}
	return identity.Node{}, false
}

func (g *holderCluster) watch(other *holderCluster) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.others = append(g.others, other)
}
