package table

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/cilium/statedb"

	"causeway/lb"
)

// PutSlice replaces a slice's rows in the backends table. It reads only that
// slice's rows and writes only those that change.
func PutSlice(txn statedb.WriteTxn, t *Tables, slice lb.Slice) error {
	backends := slice.Rows()
	missing := make(map[netip.Addr]int, len(backends))
	for i, backend := range backends {
		missing[backend.Address] = i
	}
	var gone []lb.Backend
	for old := range t.Backends.objectsOf(txn, t.backendsBySlice.Query(sliceKey(slice.Cluster, slice.Service, slice.Slice)), matchEqual) {
		if i, wanted := missing[old.Address]; !wanted {
			gone = append(gone, old)
		} else if old.Equal(backends[i]) {
			delete(missing, old.Address)
		}
	}
	// Additions first, so that a replaced backend leaves no gap.
	for _, i := range slices.Sorted(maps.Values(missing)) {
		if _, _, err := t.Backends.Insert(txn, NewRow(backends[i])); err != nil {
			return err
		}
	}
	for _, backend := range gone {
		if _, _, err := t.Backends.Delete(txn, NewRow(backend)); err != nil {
			return err
		}
	}
	return nil
}

// DropSlice removes the backends of a slice.
func DropSlice(txn statedb.WriteTxn, t *Tables, slice lb.Slice) error {
	slice.Backends = nil
	return PutSlice(txn, t, slice)
}
