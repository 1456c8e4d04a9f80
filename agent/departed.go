package agent

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"time"

	"causeway/clustermesh"
	"causeway/clustermesh/ca/nodecreds"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/identity/nodeapi"
	"causeway/internal/wait"
	"causeway/k8s/watch"
	"causeway/kvstore"
	"causeway/observe/api"
)

// departedInterval is how often unresponsive nodes are checked.
const departedInterval = 2 * time.Second

// departedCheckers is the number of agents that query the API server about them.
const departedCheckers = 2

// departedPart removes nodes that have left the cluster.
type departedPart struct {
	noClose
	cfg        Config
	log        *slog.Logger
	tables     *table.Tables
	roster     *clustermesh.Roster
	nodeAPI    *nodeapi.Client
	store      kvstore.Store
	kubernetes *watch.Source
}

func (p *departedPart) Start(_ context.Context, r *runner) error {
	r.api.AddRoute("DELETE "+api.PathNodes+"/{name}", func(w http.ResponseWriter, req *http.Request) {
		api.Answer(w, struct{}{}, p.forgetNode(req.Context(), req.PathValue("name")))
	})
	return nil
}

// removeDeleted removes unresponsive nodes whose Node object was deleted from
// all clusters. Otherwise their entries would remain until their leases expire,
// and be reported as failures.
func (p *departedPart) removeDeleted(ctx context.Context) error {
	tick := time.NewTimer(departedInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
			tick.Reset(wait.Aligned(departedInterval))
		}
		if p.roster.Rank() >= departedCheckers {
			continue
		}
		for _, n := range p.unresponsiveNodes() {
			if has, err := p.kubernetes.HasNode(ctx, n.Name); err != nil || has {
				continue
			}
			if err := p.forgetNode(ctx, n.Name); err != nil {
				p.log.Debug("cannot remove a node whose Node object was deleted", "node", n.Name, "error", err)
				continue
			}
			p.log.Info("removed a node whose Node object was deleted", "node", n.Name)
		}
	}
}

// unresponsiveNodes returns the local cluster's nodes that gossip has lost.
func (p *departedPart) unresponsiveNodes() (nodes []identity.Node) {
	txn := p.tables.DB.ReadTxn()
	for row := range p.tables.Nodes.All(txn) {
		n := row.Object
		if n.Cluster == p.cfg.Cluster.Name && n.Name != p.cfg.Node.Name && !p.responsive(n.NodeName()) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// responsive reports whether gossip considers a node alive or suspect, or has no
// verdict yet.
func (p *departedPart) responsive(n identity.NodeName) bool {
	liveness, _, known := p.tables.Liveness.Get(p.tables.DB.ReadTxn(), p.tables.Liveness.ByKey(n.String()))
	return !known || liveness.Object.State == identity.NodeAlive || liveness.Object.State == identity.NodeSuspect
}

// forgetNode deletes the entries of a node in this cluster. If its agent is
// running after all, it publishes them again.
func (p *departedPart) forgetNode(ctx context.Context, name string) error {
	of := identity.NodeName{Cluster: p.cfg.Cluster.Name, Node: name}
	if _, _, known := p.tables.Nodes.Get(p.tables.DB.ReadTxn(), p.tables.Nodes.ByKey(of.String())); !known {
		return api.Missing("cluster %s has no node %q: see clustermesh node list", of.Cluster, name)
	}
	if name == p.cfg.Node.Name || p.responsive(of) {
		return api.Conflict("node %s is running and would re-register immediately: stop its agent first", name)
	}
	var err error
	switch {
	case !p.cfg.nodeCredentials():
		err = nodecreds.EvictNode(ctx, p.store, of.Cluster, name)
	case p.kubernetes != nil:
		err = nodecreds.Client{API: p.nodeAPI}.Forget(ctx, name)
	default:
		return api.Forbidden(
			"a node cannot remove another node: run this command on a machine that runs clustermesh kvstore")
	}
	if err != nil {
		return fmt.Errorf("remove node %s: %w", name, err)
	}
	return nil
}
