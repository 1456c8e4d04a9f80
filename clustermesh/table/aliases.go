package table

import (
	"net/netip"

	"github.com/cilium/statedb"
)

// RealAddress returns what a cluster calls an address of its own that has a local
// name in the tables. It is invalid for all other addresses.
func (t *Tables) RealAddress(txn statedb.ReadTxn, cluster string, local netip.Addr) (real netip.Addr) {
	if row, _, ok := t.Peers.Get(txn, t.Peers.ByKey(cluster)); ok {
		real, _ = row.Object.Aliases.Real(local)
	}
	return real
}
