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
	if !f.scope.local { // the local one has its own file, from which it is republished
		f.save(key, value)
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
