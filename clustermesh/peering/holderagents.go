package peering

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"

	"golang.org/x/time/rate"

	"causeway/identity"
	"causeway/kvstore"
)

const (
	// maxAgentsTried bounds the agents that one call tries.
	maxAgentsTried = 16
	// A node's calls per second. The burst covers a request about every peer.
	nodeCallRate, nodeCallBurst = 20, 2 * maxPeers
)

var errNoAgent = errors.New("no agent of the cluster responds to its CA holder")

// agents is a CA holder's copy of its cluster's node entries.
type agents struct {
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
}

func (a *agents) watch(ctx context.Context, store kvstore.Store) error {
	for batch := range store.Watch(ctx, identity.NodesPrefix(a.cluster)) {
		a.mu.Lock()
		if a.nodes == nil {
			a.nodes, a.calls = map[string]identity.Node{}, map[string]*rate.Limiter{}
		}
		for _, e := range batch.Events {
			delete(a.nodes, e.Key)
			if e.Kind == kvstore.EventDelete {
				delete(a.calls, e.Key)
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

func (a *agents) lookup(name identity.NodeName) (identity.Node, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	n, ok := a.nodes[identity.NodeKey(name.Cluster, name.Node)]
	return n, ok
}

// allow counts a node's call, and reports whether it is within the limit.
func (a *agents) allow(node string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	limiter := a.calls[identity.NodeKey(a.cluster, node)]
	return limiter != nil && limiter.Allow()
}

// endpoints lists some agents' node servers, that of the preferred node first.
func (a *agents) endpoints(preferred string) []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	var first, last, rest []string
	for _, n := range a.nodes {
		switch at := netip.AddrPortFrom(n.Address, n.PeeringPort).String(); {
		case n.PeeringPort == 0: // an older release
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

func (a *agents) ofPeer(cluster string) []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.peers[cluster]
}

// learnPeer asks an agent for a peer's node addresses, in case all those in its
// record have been replaced. A wrong address fails the TLS handshake.
func (h *Holder) learnPeer(ctx context.Context, cluster string) {
	var known []string
	if h.askAgent(ctx, methodKnown, cluster, into(&known)) != nil {
		return
	}
	h.agents.mu.Lock()
	defer h.agents.mu.Unlock()
	if h.agents.peers == nil {
		h.agents.peers = map[string][]string{}
	}
	h.agents.peers[cluster] = known[:min(len(known), 2*maxEndpoints)]
}

// askAgent calls a method of an agent. For a request that an agent has forwarded,
// it prefers that agent.
func (h *Holder) askAgent(ctx context.Context, method string, request any, receive func([]byte) error) error {
	l, err := h.reachAgent(ctx)
	if err != nil {
		return err
	}
	defer l.Close()
	return callLocal(ctx, l, method, request, receive)
}

func (h *Holder) reachAgent(ctx context.Context) (*link, error) {
	own, err := h.pinOwn()
	if err != nil {
		return nil, err
	}
	own.flows, own.isNode = true, h.nodeVerifier(own.cluster)
	via, _ := remoteAddr(ctx).(forwardedAddr)
	endpoints := h.agents.endpoints(via.node)
	if len(endpoints) == 0 {
		return nil, fmt.Errorf("%w: etcd lists no agent of this release", errNoAgent)
	}
	dial, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	l, err := h.reach(dial, own, endpoints)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errNoAgent, err)
	}
	if via.node == "" {
		h.agents.mu.Lock()
		h.agents.last = l.secured.RemoteAddr().String()
		h.agents.mu.Unlock()
	}
	return l, nil
}
