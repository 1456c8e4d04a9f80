package nodepoll

import (
	"context"
	"net/netip"
	"sync"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
)

// MaxNetworks limits the networks that are taken from one node.
const MaxNetworks = 1024

// NetworksCall narrows a request for a node's networks. Without it, the response has
// all of its routes, and none of its connections.
type NetworksCall struct {
	Within []netip.Prefix `json:"within"`
	// Reached asks for the addresses that the node has exchanged traffic with too.
	Reached bool `json:"reached,omitempty"`
}

// CollectNetworks returns the nodes' networks, each once.
func (p *Poller) CollectNetworks(
	ctx context.Context, nodes []identity.Node, call NetworksCall,
) (all []addressplan.Network) {
	var mu sync.Mutex
	seen := map[addressplan.Network]bool{} // without Use

	var calls errgroup.Group
	calls.SetLimit(maxNodeCalls)
	for _, node := range nodes {
		calls.Go(func() error {
			networks := p.networksOf(ctx, node, call)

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
func (p *Poller) networksOf(ctx context.Context, node identity.Node, call NetworksCall) (all []addressplan.Network) {
	add := func(network addressplan.Network) {
		if records.OverlapsAny(network.Range, call.Within) && len(all) < MaxNetworks {
			network.Use = nodelink.Sanitize(network.Use)
			all = append(all, network)
		}
	}

	err := p.call(ctx, node, rpc.MethodNetworks, call, rpc.Each(func(some []addressplan.Network) {
		for _, network := range some {
			add(network)
		}
	}))
	if err != nil {
		p.Log.Warn("failed to ask a node for its networks; a peer's CIDR may hide them", "node", node.Name, "error", err)
		for _, subnet := range node.Subnets {
			add(addressplan.Network{Range: subnet, Use: "node " + node.Name + " is attached to it"})
		}
	}
	return all
}
