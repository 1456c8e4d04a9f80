package controller

import (
	"path"

	"causeway/identity"
	"causeway/kvstore"
	"causeway/lb/routing"
)

// nodesPrefix has only this cluster's nodes, because each cluster has its own etcd.
const nodesPrefix = kvstore.Prefix + "nodes/"

// applyNodes tells the translator how clients can avoid access controls on each node.
func (g *gateways) applyNodes(batch kvstore.Batch) {
	for _, e := range batch.Events {
		if e.Kind == kvstore.EventDelete {
			g.translator.SetBypasses(path.Base(e.Key), nil)
			g.translator.SetMember(path.Base(e.Key), false)
		} else if n, err := identity.DecodeNode(e.Key, e.Value); err == nil {
			g.translator.SetBypasses(n.Name, n.AllBypasses())
			g.translator.SetMember(n.Name, true)
		}
	}
}

// applyReports tells it which pod guards the nodes have applied.
func (g *gateways) applyReports(batch kvstore.Batch) {
	for _, e := range batch.Events {
		g.translator.SetGuardReport(routing.DecodeGuardReport(e.Key, e.Value, e.Kind == kvstore.EventDelete))
	}
}
