package table

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/cilium/statedb"

	"causeway/lb"
)

// PutSlice replaces a slice's rows in the backends table. Usually only one of
// up to a hundred has changed, so it compares digests, and reads and writes
// only the rows that differ.
func PutSlice(txn statedb.WriteTxn, t *Tables, slice lb.Slice) error {
	rows := t.Backends.RWTable.(*packedTable[lb.Backend])
	var backend lb.Backend
	var scratch []byte
	missing := make(map[uint64]int, len(slice.Backends))
	for i := range slice.Backends {
		backend = slice.Row(i)
		missing[rows.codec.Digest(&backend, &scratch)] = i
	}
	var stale []lb.Backend
	v, _ := rows.read(txn)
	for digest, key := range rows.digestsOf(v, t.backendsBySlice(sliceKey(slice.Cluster, slice.Service, slice.Slice))) {
		if _, same := missing[digest]; same {
			delete(missing, digest)
		} else {
			stale = append(stale, rows.find(v, key).Object)
		}
	}
	// Additions first, so that a replaced backend leaves no gap.
	written := make(map[netip.Addr]bool, len(missing))
	for _, i := range slices.Sorted(maps.Values(missing)) {
		written[slice.Backends[i].Address] = true
		if _, _, err := t.Backends.Insert(txn, NewRow(slice.Row(i))); err != nil {
			return err
		}
	}
	for _, backend := range stale {
		if written[backend.Address] {
			continue
		}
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
