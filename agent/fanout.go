package agent

import (
	"net/netip"

	"causeway/agent/internal/fanout"
	"causeway/clustermesh/peering"
	"causeway/flow"
	"causeway/identity"
)

// newFanout returns the observer of all scopes. store is nil if flows are off.
func (a *agent) newFanout(store *flow.Store) *fanout.Mesh {
	return fanout.New(fanout.Config{
		Self: a.node.NodeName(), Store: store, ShareRequests: a.cfg.Flows.ShareRequests, Cluster: a.claims.Self,
		Nodes: a.flowNodes,
		Peers: func() (all []peering.Peer) {
			for _, c := range a.channels.OfPeers() {
				all = append(all, c.Peer())
			}
			return all
		},
		Transport: func() fanout.Transport { return a.peering }, // set up later
	})
}

// flowNodes lists a cluster's nodes. A node whose agent is down is still tried:
// it refuses the connection at once, and may be back before gossip reports it.
func (a *agent) flowNodes(cluster string) (nodes []fanout.Node) {
	txn := a.tables.DB.ReadTxn()
	for row := range a.tables.Nodes.All(txn) {
		n := row.Object
		if n.Cluster != cluster {
			continue
		}
		node := fanout.Node{
			Name: n.Name, Endpoint: netip.AddrPortFrom(n.OwnAddress(), a.cfg.Peering.Port),
			OtherAddress: n.OtherAddress,
		}
		if n.Path.Indirect() {
			node.StandIn = n.AddressAliases()
		}
		if n.Numbered() {
			node.PodSides = n.PodSides()
		}
		if life, _, ok := a.tables.Liveness.Get(txn, a.tables.Liveness.ByKey(n.NodeName().String())); ok &&
			life.Object.State == identity.NodeDead {
			node.Down = "the node is dead; see clustermesh members"
		}
		nodes = append(nodes, node)
	}
	return nodes
}
