package clustermesh

import (
	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/policy"
)

// acceptDocument stores a peer's namespace labels, or a policy that the peer
// shares with this cluster. The policy enforcer decides whether it applies.
func (f *Follower) acceptDocument(txn statedb.WriteTxn, key, path string, value []byte) error {
	if f.scope.local {
		return nil // local documents come from where they were declared
	}

	d, err := policy.DecodeDocument(f.Cluster, path, value)
	if err != nil {
		return err
	}
	if d.Kind != policy.KindNamespace && (!d.IsPolicy() || !d.SharedWith(f.Self.Cluster)) {
		f.Journal.Delete(key)
		return f.deleteDocument(txn, path)
	}

	f.save(key, value)
	// Insert even an unchanged document: the new row confirms that a copy
	// restored from disk is still current.
	_, _, err = f.Tables.Documents.Insert(txn, table.NewRow(d))
	return err
}

func (f *Follower) deleteDocument(txn statedb.WriteTxn, path string) error {
	if f.scope.local {
		return nil
	}
	return table.Remove(txn, f.Tables.Documents, f.Cluster+"/"+path)
}
