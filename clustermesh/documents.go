package clustermesh

import (
	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/policy"
)

// acceptDocument takes the labels of a peer's namespace, or a policy that it shares with
// this cluster. Whether that counts is for who puts policies in force to say.
func (f *Follower) acceptDocument(txn statedb.WriteTxn, path string, value []byte) error {
	if f.local {
		return nil // The own ones come from where they were declared.
	}
	d, err := policy.DecodeDocument(f.Cluster, path, value)
	if err != nil {
		return err
	}
	if d.Kind != policy.KindNamespace && (!d.IsPolicy() || !d.SharedWith(f.Self.Cluster)) {
		return f.deleteDocument(txn, path)
	}
	// Also if it is there already: by the new row one that was kept is known to hold still.
	_, _, err = f.Tables.Documents.Insert(txn, table.NewRow(d))
	return err
}

func (f *Follower) deleteDocument(txn statedb.WriteTxn, path string) error {
	if f.local {
		return nil
	}
	return table.Remove(txn, f.Tables.Documents, f.Cluster+"/"+path)
}
