package peering

import (
	"context"
	"slices"
	"time"

	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/nodepoll"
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
	decisionWait = nodepoll.NodeTimeout
)

func (l *localCluster) serveNetworks(_ context.Context, c *nodepoll.NetworksCall, send func(any)) error {
	if l.Networks == nil {
		return nil
	}
	all, err := l.Networks()

	if c != nil {
		all = slices.DeleteFunc(all, func(n addressplan.Network) bool { return !records.OverlapsAny(n.Range, c.Within) })
		if c.Reached && l.Reached != nil {
			all = append(l.Reached(c.Within), all...)
		}
		all = all[:min(len(all), nodepoll.MaxNetworks)]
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
	nodes, err := nodepoll.RegisteredNodes(ctx, &l.Env)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	call := nodepoll.NetworksCall{Within: slices.Concat(peer.Ranges(), peer.DeclaredCIDRs, plan.Pool), Reached: reached}
	found := l.nodes.CollectNetworks(ctx, nodes, call)

	plan.Networks = slices.Concat(plan.Networks, found)
	plan.Local = slices.Concat(plan.Local, found)
	return nil
}
