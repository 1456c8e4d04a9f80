package peering

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/internal/egress"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/internal/storehosts"
	"causeway/clustermesh/peering/nodepoll"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/tunnel/transit"
)

const (
	// maxAgentsTried bounds the agents that one call tries.
	maxAgentsTried = 16
	// A node's calls per second. The burst covers a request about every peer.
	nodeCallRate, nodeCallBurst = 20, 2 * records.MaxPeers
)

var errNoAgent = errors.New("no agent of the cluster responds to its CA holder")

// agentDirectory is a CA holder's copy of its cluster's node entries.
type agentDirectory struct {
	cluster string

	mu    sync.Mutex
	nodes map[string]identity.Node // by key
	// calls limits each node's calls, by key.
	calls map[string]*rate.Limiter
	// last is the endpoint that answered last. Using it again keeps the steps of
	// an operation on one node.
	last string
	// peers has API endpoints of peers that their records may lack, by cluster.
	peers map[string][]string
	// attached has the networks that hosts have reported, by key.
	attached map[string][]netip.Prefix
}

func (a *agentDirectory) watch(ctx context.Context, store kvstore.Store) error {
	for batch := range store.Watch(ctx, identity.NodesPrefix(a.cluster)) {
		a.mu.Lock()
		if a.nodes == nil {
			a.nodes, a.calls = map[string]identity.Node{}, map[string]*rate.Limiter{}
		}
		for _, e := range batch.Events {
			delete(a.nodes, e.Key)
			if e.Kind == kvstore.EventDelete {
				delete(a.calls, e.Key)
				delete(a.attached, e.Key)
			} else if a.calls[e.Key] == nil {
				a.calls[e.Key] = rate.NewLimiter(nodeCallRate, nodeCallBurst)
			}
			if n, err := identity.DecodeNode(e.Key, e.Value); e.Kind == kvstore.EventPut && err == nil {
				a.nodes[e.Key] = n
			}
		}
		a.mu.Unlock()
	}
	return nil
}

func (a *agentDirectory) lookup(name identity.NodeName) (identity.Node, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	n, ok := a.nodes[identity.NodeKey(name.Cluster, name.Node)]
	return n, ok
}

// allow counts a node's call, and reports whether it is within the limit.
func (a *agentDirectory) allow(node string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	limiter := a.calls[identity.NodeKey(a.cluster, node)]
	return limiter != nil && limiter.Allow()
}

// endpoints lists some agents' node servers, that of the preferred node first.
func (a *agentDirectory) endpoints(preferred string) []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	var first, last, rest []string
	for _, n := range a.nodes {
		switch at := netip.AddrPortFrom(n.Address, n.PeeringPort).String(); {
		case n.Name == preferred:
			first = append(first, at)
		case at == a.last:
			last = append(last, at)
		default:
			rest = append(rest, at)
		}
	}
	rand.Shuffle(len(rest), func(i, j int) { rest[i], rest[j] = rest[j], rest[i] })
	all := slices.Concat(first, last, rest)
	return all[:min(len(all), maxAgentsTried)]
}

func (a *agentDirectory) ofPeer(cluster string) []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.peers[cluster]
}

// agentClient calls the cluster's agents. It is a CA holder's nodeAccess.
type agentClient struct {
	*Config
	cfg       HolderConfig
	keys      keySource
	auth      *nodelink.Authenticator
	network   *peernet.Network
	holders   *holderDirectory
	nodes     *nodepoll.Poller
	directory agentDirectory
	stores    *storehosts.Checker
}

func newAgentClient(s *Service, cfg HolderConfig) *agentClient {
	stores := &storehosts.Checker{CA: cfg.Authority.Cert, Etcd: cfg.Etcd, Dial: cfg.Dial, Now: s.Now}
	if stores.Dial == nil {
		stores.Dial = s.network.DialTCP
	}

	return &agentClient{
		Config: &s.Config, cfg: cfg, keys: s.role, auth: s.auth, network: s.network, holders: s.holders,
		nodes:     s.nodes,
		directory: agentDirectory{cluster: cfg.Self.Cluster}, stores: stores,
	}
}

// learnPeer asks an agent for a peer's node addresses, in case all those in its
// record have been replaced. A wrong address fails the TLS handshake.
func (c *agentClient) learnPeer(ctx context.Context, cluster string) {
	var known []string
	if c.call(ctx, rpc.MethodKnown, cluster, rpc.Into(&known)) != nil {
		return
	}
	c.directory.mu.Lock()
	defer c.directory.mu.Unlock()
	if c.directory.peers == nil {
		c.directory.peers = map[string][]string{}
	}
	c.directory.peers[cluster] = known[:min(len(known), 2*hostport.Max)]
}

// call calls a method of an agent. For a request that an agent has forwarded,
// it prefers that agent.
func (c *agentClient) call(ctx context.Context, method string, request any, receive func([]byte) error) error {
	l, err := c.connect(ctx)
	if err != nil {
		return err
	}
	defer l.Close()
	return rpc.CallLocal(ctx, l, method, request, receive)
}

func (c *agentClient) connect(ctx context.Context) (*nodelink.Conn, error) {
	own, err := c.auth.PinOwnNodes()
	if err != nil {
		return nil, err
	}
	via := nodelink.ForwardedBy(ctx)
	endpoints := c.directory.endpoints(via)
	if len(endpoints) == 0 {
		return nil, fmt.Errorf("%w: etcd lists no agent", errNoAgent)
	}
	dial, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	l, err := c.network.Dialer(c.network.DialTCP).Connect(dial, own, endpoints)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errNoAgent, err)
	}
	if via == "" {
		c.directory.mu.Lock()
		c.directory.last = l.TLS.RemoteAddr().String()
		c.directory.mu.Unlock()
	}
	return l, nil
}

func (c *agentClient) lookupNode(name identity.NodeName) (identity.Node, bool) {
	return c.directory.lookup(name)
}

func (c *agentClient) report(ctx context.Context, peer string) (r Report, err error) {
	err = c.call(ctx, rpc.MethodReport, peer, rpc.Into(&r))
	return r, err
}

func (c *agentClient) answerPolicy(ctx context.Context, peer string, question []byte) (answer []byte, err error) {
	err = c.call(ctx, rpc.MethodPolicy, policyCall{peer, question}, rpc.Into(&answer))
	return answer, err
}

func (c *agentClient) awaitRing(ctx context.Context, keys [][]byte) error {
	return c.call(ctx, rpc.MethodRingApplied, keys, nil)
}

func (*agentClient) logLocation() string {
	return "the log of its controller, or of clustermesh kvstore"
}

// verifyMargin is how much earlier than its caller an agent times out.
const verifyMargin = 200 * time.Millisecond

func (c *agentClient) verify(ctx context.Context, p records.Peer, wait bool, report func(peercheck.Check)) error {
	timeout := maxVerifyTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = time.Until(deadline) - verifyMargin
	}
	return c.call(ctx, rpc.MethodVerify, verifyCall{p, wait, timeout}, rpc.Each(report))
}

// forgotten succeeds without agents, because a disconnect needs only etcd.
func (c *agentClient) forgotten(ctx context.Context, cluster string) error {
	if err := c.call(ctx, rpc.MethodForgotten, cluster, nil); !errors.Is(err, errNoAgent) {
		return err
	}
	return nil
}

func (c *agentClient) describe(ctx context.Context) (*localCluster, error) {
	d, err := c.description(ctx)
	if err != nil {
		return nil, err
	}
	return c.describedBy(ctx, d), nil
}

func (c *agentClient) description(ctx context.Context) (d Description, err error) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	if err := c.call(ctx, rpc.MethodDescribe, nil, rpc.Into(&d)); err != nil {
		return d, err
	}
	if d.Cluster.Name != c.Self.Cluster {
		return d, fmt.Errorf("an agent is configured for cluster %.80q instead of %s", d.Cluster.Name, c.Self.Cluster)
	}
	return d, nil
}

func (c *agentClient) describedBy(ctx context.Context, d Description) *localCluster {
	s := *c.Config
	s.Mesh = d.Mesh
	s.Aliases = addressplan.ReceivedPool(d.Aliases)
	s.Requires = d.Requires
	s.StoreEndpoints = d.StoreEndpoints
	s.Cluster = func() identity.ClusterInfo { return d.Cluster }
	s.Endpoints = func() []string { return d.Endpoints }
	s.Exposure, s.TransitEndpoints = func(context.Context) preflight.Exposure { return d.Exposure }, d.Exposure.Transit
	s.TransitProxy = func() *transit.Proxy { return d.TransitProxy }
	s.Ring = func() gossip.Ring { return d.Ring }
	s.Adopt = func(ctx context.Context, keys [][]byte) error {
		return c.call(ctx, rpc.MethodAdopt, keys, rpc.Into(&d.Ring))
	}
	s.Networks = func() (all []addressplan.Network, err error) {
		err = c.call(ctx, rpc.MethodNetworks, nil, rpc.Each(func(some []addressplan.Network) {
			all = append(all, some...)
		}))
		return append(all, c.directory.attachedNetworks()...), err
	}
	if c.cfg.NodeCredentials {
		s.Resolve = c.stores.ServedByEtcd
		s.Exposure = func(ctx context.Context) preflight.Exposure {
			e := d.Exposure
			if len(e.LocalStore) > 0 {
				// These are the names by which peers verify etcd, and they come from a node.
				e.LocalStore, _ = c.stores.ServedByEtcd(ctx, e.LocalStore)
			}
			return e
		}
	}
	if d.Assigned {
		s.Renumber = c.cfg.Renumber
	}
	return &localCluster{Config: &s, keys: c.keys, holders: c.holders, nodes: c.nodes, restricted: c.cfg.NodeCredentials}
}

// dialTransit opens a transit stream at an agent, since a CA holder has no
// transit process.
func (c *agentClient) dialTransit(ctx context.Context, cluster, service, address string) (net.Conn, error) {
	l, err := c.connect(ctx)
	if err != nil {
		return nil, err
	}

	conn, err := egress.Dial(ctx, l, cluster, service, address)
	if err != nil && ctx.Err() == nil {
		c.directory.mu.Lock()
		c.directory.last = "" // another agent may have a link
		c.directory.mu.Unlock()
	}
	return conn, err
}
