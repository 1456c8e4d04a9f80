// Package fanout reads flows from the cluster's nodes and from peers, and
// responds to their requests.
//
// An agent queries each node of its own cluster directly. For a peer it queries
// one agent, which queries that cluster's nodes on the reader's behalf. Each of
// those applies the peer's view (view.go) before the query, and the reader
// validates what arrives (validate.go). Without Kubernetes, the same connections
// carry the CLI's queries to other nodes (relay.go). They also carry the history of the
// mesh (history.go), and the polls for a cluster's status and Services (poll.go).
package fanout

import (
	"context"
	"errors"
	"hash/maphash"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"causeway/agent/internal/history"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/scope"
	"causeway/internal/wait/rtt"
	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/observe/overview"
)

// Config holds a Mesh's dependencies. Its functions are called concurrently.
type Config struct {
	Self identity.NodeName
	// Store holds this node's records. It is nil if flows are off.
	Store *flow.Store
	// ShareRequests lets peers see request details and DNS queries.
	ShareRequests bool
	Cluster       func() identity.ClusterInfo
	// Nodes lists the nodes of this cluster or of a peer.
	Nodes     func(cluster string) []Node
	Peers     func() []records.Peer
	Transport func() Transport
	// Exports returns a peer's export scope, and IsLocalNamespace whether a
	// namespace is hidden from all peers. If nil, they hide nothing.
	Exports          func(peer string) scope.Namespaces
	IsLocalNamespace func(namespace string) bool
	// RTT, if not nil, returns the RTT to a peer, or 0 if it is unknown.
	RTT func(peer string) time.Duration
	// API returns the routes that the cluster's other agents may call. It is nil on
	// Kubernetes, where RBAC decides that.
	API func() http.Handler
	// History returns this node's events of the last period, or all if that is 0. It may be nil.
	History func(period time.Duration) history.NodeEvents
	// Status returns this node's status. With refresh, it first asks for the reports of others.
	Status func(refresh bool) *api.Status
	// ServiceViews returns how this node serves the Services that a name selects, or all if it is empty.
	ServiceViews func(only string) []api.ServiceView
	// Unreachable reports whether a peer is known not to respond. It may be nil.
	Unreachable func(peer string) bool
}

// Node is a node whose agent may be queried.
type Node struct {
	Name string
	// Endpoint is its peering API. OtherAddress is its IP in the other family.
	Endpoint     netip.AddrPort
	OtherAddress netip.Addr
	// AddressAliases maps its IP to the one used here, if its cluster is on an indirect
	// path. Such a node is never asked at Endpoint.
	AddressAliases identity.Aliases
	// PodSides are its IPs on the pod network, if no pod CIDR contains them.
	PodSides []netip.Addr
	// Down is why the node is known not to respond, or empty.
	Down string
	// Left is true if it was drained and then stopped, so that no answer is expected of it.
	Left bool
	// Version is its agent's.
	Version string
}

// Transport carries requests to other agents. See [peering.Service].
type Transport interface {
	AskNodeFlows(ctx context.Context, endpoint string, request []byte, receive func([]byte) error) error
	AskPeerFlows(ctx context.Context, peer records.Peer, request []byte, receive func([]byte) error) error
}

// Mesh is the [flow.Observer] of every scope.
type Mesh struct {
	cfg       Config
	seed      maphash.Seed
	admission admission

	summaries    shared[summaryKey, *summary]
	statuses     shared[struct{}, *api.Status]
	serviceViews shared[string, *overview.ClusterViews]

	// These have this node's parts of the polls. The key of ownStatuses is Config.Status's argument.
	ownStatuses     shared[bool, *api.Status]
	ownServiceViews shared[string, digestedViews]
}

var _ flow.Observer = (*Mesh)(nil)

// New returns a Mesh. It has no background work.
func New(cfg Config) *Mesh { return &Mesh{cfg: cfg, seed: maphash.MakeSeed()} }

// source is a node of this cluster, or a peer.
type source struct {
	name  string // CLUSTER/NODE or CLUSTER/
	query func(ctx context.Context, req request, yield func(message) error) error
}

// sources returns those of a scope, this node first.
func (m *Mesh) sources(scope flow.Scope) []source {
	all := []source{{m.cfg.Self.String(), m.respondLocally}}
	if scope == flow.Node {
		return all
	}
	for _, n := range m.cfg.Nodes(m.cfg.Self.Cluster) {
		if n.Name != m.cfg.Self.Node {
			all = append(all, source{m.cfg.Self.Cluster + "/" + n.Name, m.nodeQuery(n)})
		}
	}
	if scope == flow.Cluster {
		return all
	}
	for _, p := range m.cfg.Peers() {
		all = append(all, source{p.Name() + "/", m.peerQuery(p)})
	}
	return all
}

func (m *Mesh) nodeQuery(n Node) func(context.Context, request, func(message) error) error {
	return func(ctx context.Context, req request, yield func(message) error) error {
		if n.Down != "" {
			return errors.New("not responding: " + n.Down)
		}
		req.Node = n.Name
		ask := func(ctx context.Context, encoded []byte, receive func([]byte) error) error {
			return m.cfg.Transport().AskNodeFlows(ctx, n.Endpoint.String(), encoded, receive)
		}
		return exchange(ctx, req, 0, yield, ask)
	}
}

func (m *Mesh) peerQuery(p records.Peer) func(context.Context, request, func(message) error) error {
	return func(ctx context.Context, req request, yield func(message) error) error {
		nodes := m.cfg.Nodes(p.Name())
		if len(nodes) > 0 && !slices.ContainsFunc(nodes, func(n Node) bool { return n.Down == "" }) {
			return errors.New("not responding: all of its nodes are down")
		}
		// Its nodes are not declared dead for a while, and each query would wait for a dial.
		if m.cfg.Unreachable != nil && m.cfg.Unreachable(p.Name()) {
			return errors.New("not responding: the cluster is unreachable")
		}

		aliases := slices.Clone(p.Aliases)
		for _, n := range nodes {
			aliases = append(aliases, n.AddressAliases...)
		}
		v, err := newValidator(req, aliases, m.owner(m.cfg.Cluster()), m.owner(p.Cluster), yield)
		if err != nil {
			return err
		}
		req.Aliases = p.Aliases
		var delay time.Duration
		if m.cfg.RTT != nil {
			delay = rtt.Timeout(0, m.cfg.RTT(p.Name()), rtt.Request)
		}
		ask := func(ctx context.Context, encoded []byte, receive func([]byte) error) error {
			return m.cfg.Transport().AskPeerFlows(ctx, p, encoded, receive)
		}
		err = exchange(ctx, req, delay, v.accept, ask)
		if err != nil {
			return err
		}
		return v.reportRejected()
	}
}

// Observe implements [flow.Observer]. Each node's state precedes its records. A
// state without an error also ends an earlier error of the node's cluster.
func (m *Mesh) Observe(ctx context.Context, q flow.Query, yield func(flow.Item) error) error {
	if _, err := q.Compile(); err != nil {
		return err
	}
	req := request{Operation: observe, Query: q}
	switch {
	case q.Scope == flow.Node:
		return m.respondLocally(ctx, req, items(yield))
	case !q.Follow:
		return m.replay(ctx, q.Scope, req, yield)
	}
	return m.follow(ctx, q.Scope, req,
		func(ctx context.Context, streams []flow.Stream, joining <-chan flow.Stream) error {
			return flow.Merge(ctx, q, streams, joining, yield)
		})
}

func (m *Mesh) replay(ctx context.Context, scope flow.Scope, req request, yield func(flow.Item) error) error {
	var streams []flow.Stream
	for _, s := range m.sources(scope) {
		streams = append(streams,
			flow.Stream{Node: s.name, Run: func(ctx context.Context, yield func(flow.Item) error) error {
				return s.query(ctx, req, items(yield))
			}})
	}
	return flow.Merge(ctx, req.Query, streams, nil, yield)
}

// items adapts a function that takes only a stream's items.
func items(yield func(flow.Item) error) func(message) error {
	return func(m message) error {
		if m.Record == nil && m.Lost == nil && len(m.Nodes) == 0 {
			return nil
		}
		return yield(m.Item)
	}
}
