package peering

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
)

// Nodes differ in their subnets, routes and connections. All of them are therefore
// asked before a peer gets any address. A CIDR that the peer adds later needs no such
// evidence, because it always gets an alias.

const (
	// previewWait is how long nodes get to respond for a plan that is only shown, and
	// decisionWait for one that is stored. Both must fit into a peer's request.
	previewWait  = time.Second
	decisionWait = nodeTimeout
	// maxNodeNetworks limits the networks that are taken from one node.
	maxNodeNetworks = 1024
)

// networksCall narrows a request for a node's networks. Without it, the response has
// all of its routes, and none of its connections.
type networksCall struct {
	Within []netip.Prefix `json:"within"`
	// Reached asks for the addresses that the node has exchanged traffic with too.
	Reached bool `json:"reached,omitempty"`
}

func (l *localCluster) serveNetworks(_ context.Context, c *networksCall, send func(any)) error {
	if l.Networks == nil {
		return nil
	}
	all, err := l.Networks()

	if c != nil {
		all = slices.DeleteFunc(all, func(n addressplan.Network) bool { return !records.OverlapsAny(n.Range, c.Within) })
		if c.Reached && l.Reached != nil {
			all = append(l.Reached(c.Within), all...)
		}
		all = all[:min(len(all), maxNodeNetworks)]
	}

	for some := range slices.Chunk(all, networksPerMessage) {
		send(some)
	}
	return err
}

// addNodeNetworks adds what the cluster's nodes use of the pool and of some peers' CIDRs.
func (l *localCluster) addNodeNetworks(
	ctx context.Context, plan *addressplan.Plan, peer identity.ClusterInfo, reached bool, wait time.Duration,
) error {
	if l.nodes == nil {
		return nil
	}
	nodes, err := registeredNodes(ctx, l.Config)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	call := networksCall{Within: slices.Concat(peer.Ranges(), peer.DeclaredCIDRs, plan.Pool), Reached: reached}
	found := l.nodes.collectNetworks(ctx, nodes, call)

	plan.Networks = slices.Concat(plan.Networks, found)
	plan.Local = slices.Concat(plan.Local, found)
	return nil
}

// collectNetworks returns the nodes' networks, each once.
func (n *nodePoller) collectNetworks(
	ctx context.Context, nodes []identity.Node, call networksCall,
) (all []addressplan.Network) {
	var mu sync.Mutex
	seen := map[addressplan.Network]bool{} // without Use

	var calls errgroup.Group
	calls.SetLimit(maxNodeCalls)
	for _, node := range nodes {
		calls.Go(func() error {
			networks := n.networksOf(ctx, node, call)

			mu.Lock()
			defer mu.Unlock()
			for _, network := range networks {
				key := network
				key.Use = ""
				if !seen[key] {
					seen[key] = true
					all = append(all, network)
				}
			}
			return nil
		})
	}
	_ = calls.Wait() // no call returns an error
	return all
}

// networksOf asks one node. A dead agent must not prevent a connect, so the subnets in
// its entry stand in for its response.
func (n *nodePoller) networksOf(ctx context.Context, node identity.Node, call networksCall) (all []addressplan.Network) {
	add := func(network addressplan.Network) {
		if records.OverlapsAny(network.Range, call.Within) && len(all) < maxNodeNetworks {
			network.Use = nodelink.Sanitize(network.Use)
			all = append(all, network)
		}
	}

	err := n.call(ctx, node, methodNetworks, call, rpc.Each(func(some []addressplan.Network) {
		for _, network := range some {
			add(network)
		}
	}))
	if err != nil {
		n.Log.Warn("failed to ask a node for its networks; a peer's CIDR may hide them", "node", node.Name, "error", err)
		for _, subnet := range node.Subnets {
			add(addressplan.Network{Range: subnet, Use: "node " + node.Name + " is attached to it"})
		}
	}
	return all
}
