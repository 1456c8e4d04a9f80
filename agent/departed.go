package agent

import (
	"context"
	"fmt"
	"time"

	"causeway/agent/api"
	"causeway/identity"
	"causeway/internal/trust/nodecreds"
)

// departedEvery is how often unresponsive nodes are checked.
const departedEvery = 2 * time.Second

// departedAskers is the number of agents that query the API server about them.
const departedAskers = 2

// forgetDeparted removes unresponsive nodes whose Node object was deleted from
// all clusters. Otherwise their entries would remain until their leases expire,
// and be reported as failures.
func (a *agent) forgetDeparted(ctx context.Context) error {
	tick := time.NewTicker(departedEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		if a.roster.Rank() >= departedAskers {
			continue
		}
		for _, n := range a.silentNodes() {
			if has, err := a.kubernetes.HasNode(ctx, n.Name); err != nil || has {
				continue
			}
			if err := a.forgetNode(ctx, n.Name); err == nil {
				a.log.Info("removed a node whose Node object was deleted", "node", n.Name)
			}
		}
	}
}

// silentNodes returns the local cluster's nodes that gossip has lost.
func (a *agent) silentNodes() (nodes []identity.Node) {
	txn := a.tables.DB.ReadTxn()
	for row := range a.tables.Nodes.All(txn) {
		n := row.Object
		if n.Cluster == a.cfg.Cluster.Name && n.Name != a.cfg.Node.Name && !a.answers(n.NodeName()) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// answers reports whether gossip considers a node alive or suspect, or has no
// verdict yet.
func (a *agent) answers(n identity.NodeName) bool {
	life, _, known := a.tables.Liveness.Get(a.tables.DB.ReadTxn(), a.tables.Liveness.ByKey(n.String()))
	return !known || life.Object.State == identity.NodeAlive || life.Object.State == identity.NodeSuspect
}

// forgetNode deletes the entries of a node in this cluster. If its agent is
// running after all, it publishes them again.
func (a *agent) forgetNode(ctx context.Context, name string) error {
	of := identity.NodeName{Cluster: a.cfg.Cluster.Name, Node: name}
	if _, _, known := a.tables.Nodes.Get(a.tables.DB.ReadTxn(), a.tables.Nodes.ByKey(of.String())); !known {
		return api.Missing("cluster %s has no node %q: see clustermesh node list", of.Cluster, name)
	}
	if name == a.cfg.Node.Name || a.answers(of) {
		return api.Conflict("node %s is running and would re-register immediately: stop its agent first", name)
	}
	var err error
	switch {
	case !a.cfg.nodeCredentials():
		err = a.own().Store.Evict(ctx, identity.NodeKey(of.Cluster, name))
	case a.kubernetes != nil:
		err = nodecreds.Client{API: a.nodeAPI}.Forget(ctx, name)
	default:
		return api.Forbidden(
			"a node cannot remove another node: run this command on a machine that runs clustermesh kvstore")
	}
	if err != nil {
		return fmt.Errorf("remove node %s: %w", name, err)
	}
	return nil
}
