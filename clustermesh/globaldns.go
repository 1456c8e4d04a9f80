package clustermesh

import (
	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/lb/globaldns"
)

// acceptDNSDocument stores a cluster's host names for global DNS. Whether they are
// served is decided by globaldns.Resolve.
func (f *Follower) acceptDNSDocument(txn statedb.WriteTxn, key string, value []byte) error {
	d, err := globaldns.DecodeDocument(f.Cluster, key, value)
	if err != nil {
		return err
	}
	f.save(key, value)
	_, err = table.Put(txn, f.Tables.DNSDocuments, d, table.Equal)
	return err
}
