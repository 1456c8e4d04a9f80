package clustermesh

import (
	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
)

// acceptDrain stores the entry at the cluster's [identity.DrainKey].
func (f *Follower) acceptDrain(txn statedb.WriteTxn, key string, value []byte) error {
	drain, err := identity.DecodeDrain(key, value)
	if err != nil {
		return err
	}

	// The local one has its own file, from which it replaces an older entry.
	known, _, ok := f.Tables.Drains.Get(txn, f.Tables.Drains.ByKey(f.Cluster))
	switch {
	case !f.scope.local:
		f.save(key, value)
	case ok && drain.Since.Before(known.Object.Since):
		return nil
	}

	_, err = table.Put(txn, f.Tables.Drains, drain, table.Equal)
	return err
}

// deleteDrain forgets a peer's drain. The local cluster's row stays, because its
// agents restore a lost entry from it.
func (f *Follower) deleteDrain(txn statedb.WriteTxn) error {
	if f.scope.local {
		return nil
	}
	return table.Remove(txn, f.Tables.Drains, f.Cluster)
}
