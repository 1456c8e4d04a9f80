package services

import (
	"github.com/cilium/statedb"

	"causeway/policy"
)

// onDocument marks a namespace's services when it becomes local, or global again.
func (b *Deriver) onDocument(read statedb.ReadTxn, d policy.Document, gone bool) error {
	isLocal := d.Local && !gone
	if d.Kind != policy.KindNamespace || d.Cluster != b.node.Cluster || isLocal == b.localNamespaces[d.Name] {
		return nil
	}

	delete(b.localNamespaces, d.Name)
	if isLocal {
		b.localNamespaces[d.Name] = true
	}

	services := b.tables.Services
	for row := range services.Prefix(read, services.ByKey(d.Cluster+"/"+d.Name+"/")) {
		b.dirty[row.Object.Name] = struct{}{}
	}
	return nil
}
