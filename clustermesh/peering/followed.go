package peering

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/internal/nodelink"
	"causeway/identity"
	"causeway/internal/scope"
	"causeway/internal/wait"
)

// Finding out whether this cluster's nodes have applied a peer's record. They are
// asked directly, because the nodes that lag are those that cannot write to etcd.

const (
	// followTimeout is how long nodes get to apply a change.
	followTimeout = 10 * time.Second
	followPoll    = 100 * time.Millisecond
	// nodeTimeout limits one request to a node, and maxNodeCalls the concurrent ones.
	nodeTimeout  = 3 * time.Second
	maxNodeCalls = 64
	// maxNamed limits the nodes in a message.
	maxNamed = 10

	agentSilent = "its agent does not respond"
)

// Applied is what a node enforces for a peer.
type Applied struct {
	// Connection is empty if the node does not serve the peer.
	Connection string      `json:"connection,omitempty"`
	Scope      scope.Scope `json:"scope,omitzero"`
	Relay      *bool       `json:"relay,omitempty"`
	// Change is the ID of a [PathChange].
	Change string `json:"change,omitempty"`
	// Pending says what has not reached the kernel or the transit process yet.
	Pending string `json:"pending,omitempty"`
	// Dead lists the nodes of this cluster that gossip reports as dead.
	Dead []string `json:"dead,omitempty"`
}

// Applied returns what a node enforces once it has applied the record.
func (p *Peer) Applied() (a Applied) {
	if p.State == Left {
		return a
	}
	if a = (Applied{Connection: p.Connection(), Scope: p.Scope, Relay: p.Relay}); p.Change != nil {
		a.Change = p.Change.ID
	}
	return a
}

// lag returns how a differs from want, or "".
func (a Applied) lag(want Applied) string {
	switch {
	case a.Connection != "" && want.Connection == "":
		return "it still serves the peer"
	case a.Connection != want.Connection:
		return "it has not applied the connection"
	case a.Scope != want.Scope:
		return fmt.Sprintf("it still enforces %.200s", a.Scope)
	case relayText(a.Relay) != relayText(want.Relay):
		return "it has not applied the hub setting"
	case want.Change != "" && a.Change != want.Change:
		return "it has not received the path change"
	}
	return sanitize(a.Pending)
}

// nodeReport is the response to methodReport. Applied is nil from 0.4.0.
type nodeReport struct {
	Report
	Applied *Applied `json:"applied,omitempty"`
}

// Followed tells which nodes have applied a peer's record, or its removal.
type Followed struct {
	Nodes int
	// Lagging has the reason for each node that has not.
	Lagging map[string]string
	// Unknown lists the nodes whose release does not report it.
	Unknown []string
}

// Err names the lagging nodes. It is nil if there are none.
func (f Followed) Err() error {
	if len(f.Lagging) == 0 {
		return nil
	}
	var named []string
	for _, node := range slices.Sorted(maps.Keys(f.Lagging)) {
		named = append(named, fmt.Sprintf("%s (%s)", node, f.Lagging[node]))
	}
	if len(named) > maxNamed {
		named = append(named[:maxNamed], "…")
	}
	return fmt.Errorf("%d of %d nodes have not applied the change: %s", len(f.Lagging), f.Nodes,
		strings.Join(named, ", "))
}

// AwaitNodes waits up to 10 s until all nodes have applied a peer's current record, or
// its removal. It needs the CA key.
func (d *Decisions) AwaitNodes(ctx context.Context, peer string) (Followed, error) {
	if err := checkClusterName(peer); err != nil {
		return Followed{}, err
	}
	p, _, err := d.records.get(ctx, peer)
	if err != nil {
		return Followed{}, err
	}
	return d.nodes.await(ctx, peer, p.Applied(), followTimeout)
}

// nodePoller asks all nodes of this cluster.
type nodePoller struct {
	*Config
	auth    *nodelink.Authenticator
	network *network
}

// await asks each node at least once, and the lagging ones until timeout has passed.
// A path change does not wait for dead nodes, which have no traffic to lose.
func (n *nodePoller) await(ctx context.Context, peer string, want Applied, timeout time.Duration) (Followed, error) {
	entries, err := n.Store.List(ctx, identity.NodesPrefix(n.Self.Cluster))
	if err != nil {
		return Followed{}, fmt.Errorf("list the nodes: %w", err)
	}
	var nodes []identity.Node
	for _, e := range entries {
		if node, err := identity.DecodeNode(e.Key, e.Value); err == nil {
			nodes = append(nodes, node)
		}
	}
	f := Followed{Nodes: len(nodes)}
	for began := time.Now(); ; {
		responses, dead := n.askAll(ctx, nodes, peer), map[string]bool{}
		for _, a := range responses {
			if a != nil && want.Change != "" {
				for _, name := range a.Dead {
					dead[name] = true
				}
			}
		}
		f.Lagging = map[string]string{}
		for _, node := range nodes {
			switch a, responded := responses[node.Name]; {
			case !responded && dead[node.Name]:
			case !responded:
				f.Lagging[node.Name] = agentSilent
			case a == nil:
				f.Unknown = append(f.Unknown, node.Name)
			case a.lag(want) != "":
				f.Lagging[node.Name] = a.lag(want)
			}
		}
		nodes = slices.DeleteFunc(nodes, func(node identity.Node) bool { return f.Lagging[node.Name] == "" })
		if len(nodes) == 0 || time.Since(began) >= timeout || !wait.Sleep(ctx, followPoll) {
			return f, ctx.Err()
		}
	}
}

// askAll returns the responses by node. Those of older releases are nil.
func (n *nodePoller) askAll(ctx context.Context, nodes []identity.Node, peer string) map[string]*Applied {
	responses := map[string]*Applied{}
	var mu sync.Mutex
	var calls errgroup.Group
	calls.SetLimit(maxNodeCalls)
	for _, node := range nodes {
		calls.Go(func() error {
			if a, err := n.ask(ctx, node, peer); err == nil || errors.Is(err, errors.ErrUnsupported) {
				mu.Lock()
				defer mu.Unlock()
				responses[node.Name] = a
			} else {
				n.Log.Debug("failed to ask a node about a peer", "node", node.Name, "error", err)
			}
			return nil
		})
	}
	_ = calls.Wait() // no call returns an error
	return responses
}

func (n *nodePoller) ask(ctx context.Context, node identity.Node, peer string) (*Applied, error) {
	if node.PeeringPort == 0 {
		return nil, errors.ErrUnsupported
	}
	own, err := n.auth.PinOwnNodes()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	at := netip.AddrPortFrom(node.Address, node.PeeringPort).String()
	conn, err := n.network.dialer(n.network.dialTCP).Connect(ctx, own, []string{at})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	var r nodeReport
	err = callLocal(ctx, conn, methodReport, peer, into(&r))
	return r.Applied, err
}
