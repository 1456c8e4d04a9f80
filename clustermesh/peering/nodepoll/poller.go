// Package nodepoll asks a cluster's own nodes whether they have applied a peer's record,
// which intents they have saved, and which networks they use. It asks them directly,
// because the nodes that lag are those that cannot write to etcd. A report in etcd would
// also cost a write per node.
package nodepoll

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
	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/internal/process"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/wait"
)

const (
	// FollowTimeout is how long nodes get to apply a change.
	FollowTimeout = 10 * time.Second
	followPoll    = 100 * time.Millisecond
	// NodeTimeout limits one request to a node, and maxNodeCalls the concurrent ones.
	NodeTimeout  = 3 * time.Second
	maxNodeCalls = 64

	// maxWitnesses is the number of nodes that are asked for the cluster's members.
	maxWitnesses = 3

	// These are two of the reasons in [Followed.Lagging].
	AgentSilent  = "its agent does not respond"
	Unregistered = "it is running, but is not registered in etcd"
)

var errNodeUnreachable = errors.New("the node is unreachable")

// lag returns how a differs from want, or "".
func lag(a, want records.Applied) string {
	switch {
	case a.Connection != "" && want.Connection == "":
		return "it still serves the peer"
	case a.Connection != want.Connection:
		return "it has not applied the connection"
	case a.Scope != want.Scope:
		return fmt.Sprintf("it still enforces %.200s", a.Scope)
	case records.RelayText(a.Relay) != records.RelayText(want.Relay):
		return "it has not applied the hub setting"
	case a.Labels != want.Labels:
		return "it has not applied the labels"
	case want.RealIPs != nil && (a.RealIPs == nil || !a.RealIPs.Equal(*want.RealIPs)):
		return "it has not switched the pod IPs"
	case want.Change != "" && a.Change != want.Change:
		return "it has not received the path change"
	}
	return nodelink.Sanitize(a.Pending)
}

// AppliedReport is the part of a node's response to [rpc.MethodReport] that says what the
// node enforces.
type AppliedReport struct {
	Applied *records.Applied `json:"applied,omitempty"`
}

// Followed tells which nodes have applied a peer's record, or its removal.
type Followed struct {
	Nodes int
	// Lagging has the reason for each node that has not.
	Lagging map[string]string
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
	if len(named) > records.MaxNamed {
		named = append(named[:records.MaxNamed], "…")
	}
	return fmt.Errorf("%d of %d nodes have not applied the change: %s", len(f.Lagging), f.Nodes,
		strings.Join(named, ", "))
}

// Poller asks all nodes of this cluster.
type Poller struct {
	*process.Env
	Auth    *nodelink.Authenticator
	Network *peernet.Network
	// Members returns the nodes that this process knows without etcd.
	Members func() Members
}

// Await asks each node at least once, and the lagging ones until timeout has passed.
// A path change does not wait for dead nodes, which have no traffic to lose.
func (p *Poller) Await(
	ctx context.Context, peer string, want records.Applied, timeout time.Duration,
) (Followed, error) {
	var f Followed
	followed := map[string]bool{}
	running := map[string]bool{}
	var nodes []identity.Node
	for began, relist := time.Now(), true; ; {
		if relist {
			var err error
			if nodes, err = RegisteredNodes(ctx, p.Env); err != nil {
				return Followed{}, err
			}
		}
		nodes = slices.DeleteFunc(nodes, func(node identity.Node) bool { return followed[node.Name] })
		responses := p.askAll(ctx, nodes, peer)
		if f.Lagging == nil {
			running = p.runningNodes(ctx, nodes, responses)
		}
		f.Lagging = laggingNodes(nodes, responses, want)
		for _, node := range nodes {
			delete(running, node.Name)
			if f.Lagging[node.Name] == "" {
				followed[node.Name] = true
			}
		}
		pause := followPoll
		for name := range running {
			f.Lagging[name] = Unregistered
			pause = time.Second
		}
		f.Nodes = len(followed) + len(f.Lagging)
		relist = len(running) > 0
		if len(f.Lagging) == 0 || time.Since(began) >= timeout || !wait.Sleep(ctx, pause) {
			return f, ctx.Err()
		}
	}
}

// runningNodes asks a few responsive nodes for the cluster's members. etcd lacks those
// whose leases have expired, and those that have not returned since it lost its data.
func (p *Poller) runningNodes(
	ctx context.Context, nodes []identity.Node, responses map[string]*records.Applied,
) map[string]bool {
	running := map[string]bool{}
	asked := 0
	for _, node := range nodes {
		if responses[node.Name] == nil || asked == maxWitnesses {
			continue
		}
		asked++
		err := p.call(ctx, node, rpc.MethodMembers, nil,
			rpc.Each(func(name string) { running[nodelink.Sanitize(name)] = true }))
		if err != nil {
			p.Log.Debug("failed to ask a node for the cluster's members", "node", node.Name, "error", err)
		}
	}
	return running
}

// laggingNodes returns the reason for each node that has not applied want.
func laggingNodes(nodes []identity.Node, responses map[string]*records.Applied, want records.Applied) map[string]string {
	lagging := map[string]string{}
	dead := map[string]bool{}
	for _, a := range responses {
		if want.Change != "" {
			for _, name := range a.Dead {
				dead[name] = true
			}
		}
	}
	for _, node := range nodes {
		switch a, responded := responses[node.Name]; {
		case !responded && !dead[node.Name]:
			lagging[node.Name] = AgentSilent
		case responded && lag(*a, want) != "":
			lagging[node.Name] = lag(*a, want)
		}
	}
	return lagging
}

// askAll returns the responses by node.
func (p *Poller) askAll(ctx context.Context, nodes []identity.Node, peer string) map[string]*records.Applied {
	responses := map[string]*records.Applied{}
	var mu sync.Mutex
	var calls errgroup.Group
	calls.SetLimit(maxNodeCalls)
	for _, node := range nodes {
		calls.Go(func() error {
			var r AppliedReport
			if err := p.call(ctx, node, rpc.MethodReport, peer, rpc.Into(&r)); err != nil || r.Applied == nil {
				p.Log.Debug("failed to ask a node about a peer", "node", node.Name, "error", err)
				return nil
			}

			mu.Lock()
			defer mu.Unlock()
			responses[node.Name] = r.Applied
			return nil
		})
	}
	_ = calls.Wait() // no call returns an error
	return responses
}

// call calls a method of one node.
func (p *Poller) call(
	ctx context.Context, node identity.Node, method string, request any, receive func([]byte) error,
) error {
	own, err := p.Auth.PinOwnNodes()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, NodeTimeout)
	defer cancel()
	at := netip.AddrPortFrom(node.Address, node.PeeringPort).String()
	conn, err := p.Network.Dialer(p.Network.DialTCP).Connect(ctx, own, []string{at})
	if err != nil {
		return fmt.Errorf("%w: %w", errNodeUnreachable, err)
	}
	defer conn.Close()
	return rpc.CallLocal(ctx, conn, method, request, receive)
}

// RegisteredNodes returns the nodes of this cluster that have an entry in etcd.
func RegisteredNodes(ctx context.Context, env *process.Env) (nodes []identity.Node, err error) {
	entries, err := env.Store.List(ctx, identity.NodesPrefix(env.Self.Cluster))
	if err != nil {
		return nil, fmt.Errorf("list the nodes: %w", err)
	}
	for _, e := range entries {
		if node, err := identity.DecodeNode(e.Key, e.Value); err == nil {
			nodes = append(nodes, node)
		}
	}
	return nodes, nil
}
