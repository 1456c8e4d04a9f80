package controller

import (
	"path"

	"causeway/identity"
	"causeway/internal/kv"
)

// nodesPrefix has only this cluster's nodes, because each cluster has its own etcd.
const nodesPrefix = kv.Prefix + "nodes/"

// applyNodes tells the translator how clients can avoid access controls on each node.
func (g *gateways) applyNodes(batch kv.Batch) {
	for _, e := range batch.Events {
		if e.Kind == kv.EventDelete {
			g.translator.SetBypasses(path.Base(e.Key), nil)
		} else if n, err := identity.DecodeNode(e.Key, e.Value); err == nil {
			g.translator.SetBypasses(n.Name, n.AllBypasses())
		}
	}
}
