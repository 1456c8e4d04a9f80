package table

import (
	"github.com/cilium/statedb"

	"causeway/internal/scope"
	"causeway/policy"
)

// Exports returns the export scope of a peer. An unknown peer gets nothing.
func (t *Tables) Exports(read statedb.ReadTxn, peer string) scope.Namespaces {
	row, _, ok := t.Peers.Get(read, t.Peers.ByKey(peer))
	if !ok {
		return scope.None()
	}
	return row.Object.Scope.Export
}

// IsLocalNamespace reports whether a namespace of the local cluster is hidden from
// all peers. See [policy.IsLocalNamespace].
func (t *Tables) IsLocalNamespace(read statedb.ReadTxn, cluster, namespace string) bool {
	local, _ := t.LocalNamespace(read, cluster, namespace)
	return local
}

// LocalNamespace is like IsLocalNamespace, and also reports whether the Namespace
// is known.
func (t *Tables) LocalNamespace(read statedb.ReadTxn, cluster, namespace string) (local, known bool) {
	ref := policy.Ref{Cluster: cluster, Kind: policy.KindNamespace, Name: namespace}
	row, _, ok := t.Documents.Get(read, t.Documents.ByKey(ref.Key()))
	return ok && row.Object.Local, ok
}
