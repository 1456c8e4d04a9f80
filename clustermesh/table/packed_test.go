package table

import (
	"fmt"
	"iter"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"slices"
	"testing"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
)

type item struct {
	Key, Group string
	Value      int
}

func listing(rows iter.Seq2[*Row[item], statedb.Revision]) (all []string) {
	for row, revision := range rows {
		all = append(all, fmt.Sprint(row.Object, revision, row.Status().Kind))
	}
	return all
}

// TestPackedTableMatchesStateDB applies the same random transactions to both
// kinds of table, and compares everything that readers see.
func TestPackedTableMatchesStateDB(t *testing.T) {
	db := statedb.New()
	key := func(i item) string { return i.Key }
	byGroup := stringIndex("group", false, func(i item) string {
		return i.Group
	})
	var plain, packed Table[item]
	if err := newTable(db, &plain, "plain", key, byGroup); err != nil {
		t.Fatal(err)
	}
	if err := newPackedTable(db, &packed, "packed", key, byGroup); err != nil {
		t.Fatal(err)
	}
	random := rand.New(rand.NewPCG(3, 4))
	same := func(what string, do func(Table[item]) []string) {
		t.Helper()
		if want, got := do(plain), do(packed); !slices.Equal(got, want) {
			t.Fatalf("%s: got %v, StateDB has %v", what, got, want)
		}
	}
	readers := map[string][]statedb.ChangeIterator[*Row[item]]{}
	old := db.ReadTxn()
	for round := range 300 {
		_, changed := packed.AllWatch(db.ReadTxn())
		before := packed.Revision(db.ReadTxn())
		txn := db.WriteTxn(plain, packed)
		if round%100 == 10 {
			same("Changes", func(rows Table[item]) []string {
				changes, err := rows.Changes(txn)
				readers[rows.Name()] = append(readers[rows.Name()], changes)
				return []string{fmt.Sprint(err)}
			})
		}
		for range random.IntN(30) {
			object := item{fmt.Sprint(random.IntN(300)), fmt.Sprint(random.IntN(12)), round}
			kind := random.IntN(7)
			done := random.IntN(2) == 0
			_, revision, _ := plain.Get(txn, plain.ByKey(object.Key))
			revision += uint64(random.IntN(2))
			same("write", func(rows Table[item]) []string { return write(txn, rows, kind, revision, object, done) })
			same("List while writing", func(rows Table[item]) []string {
				return listing(rows.List(txn, byGroup.Query(object.Group)))
			})
		}
		if round%7 == 6 && round%100 != 10 {
			txn.Abort()
		} else {
			txn.Commit()
		}
		read := db.ReadTxn()
		select {
		case <-changed:
		default:
			if packed.Revision(read) != before {
				t.Fatal("a commit did not close the watch channel")
			}
		}
		for _, read := range []statedb.ReadTxn{old, read} {
			digit := fmt.Sprint(round % 10)
			same("size", func(rows Table[item]) []string {
				return []string{fmt.Sprint(rows.NumObjects(read), rows.Revision(read), rows.Indexes(),
					slices.Collect(rows.Objects(read)))}
			})
			same("Unapplied", func(rows Table[item]) []string { return listing(rows.Unapplied(read)) })
			same("Prefix", func(rows Table[item]) []string { return listing(rows.Prefix(read, rows.ByKey(digit))) })
			same("Prefix by group", func(rows Table[item]) []string {
				return listing(rows.Prefix(read, byGroup.Query(digit)))
			})
			same("LowerBound", func(rows Table[item]) []string {
				return listing(rows.LowerBound(read, rows.ByKey(digit)))
			})
			same("ByRevision", func(rows Table[item]) []string {
				return listing(rows.LowerBound(read, statedb.ByRevision[*Row[item]](before)))
			})
		}
		old = read
		// Readers fall behind, and stop in the middle.
		for i := range readers["plain"] {
			if limit := random.IntN(200); limit > 100 {
				same("Next", func(rows Table[item]) (seen []string) {
					changes, _ := readers[rows.Name()][i].Next(read)
					for change := range changes {
						seen = append(seen, fmt.Sprint(change.Object.Object, change.Revision,
							change.Deleted))
						if len(seen) > limit-100 {
							break
						}
					}
					return seen
				})
			}
		}
	}
}

func write(
	txn statedb.WriteTxn, rows Table[item], kind int, revision statedb.Revision, object item, done bool,
) []string {
	row := NewRow(object)
	var old *Row[item]
	var had bool
	var err error
	switch kind {
	case 0, 1:
		old, had, err = rows.Delete(txn, row)
	case 2:
		old, had, err = rows.CompareAndDelete(txn, revision, row)
	case 3:
		old, had, err = rows.CompareAndSwap(txn, revision, row)
	default:
		old, had, err = rows.Insert(txn, row)
	}
	if done {
		row.Answer(&Status{Kind: Done})
	}
	if had {
		return []string{fmt.Sprint(old.Object, err)}
	}
	return []string{fmt.Sprint(err)}
}

func liveBytes() int {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// An endpoint's address, backend and target fit in 450 bytes, which are freed
// once readers have seen its deletion.
func TestMemoryPerEndpoint(t *testing.T) {
	const endpoints = 20_000
	tables, err := NewTables()
	if err != nil {
		t.Fatal(err)
	}
	change := func(do func(statedb.WriteTxn)) {
		txn := tables.DB.WriteTxn(tables.Addresses, tables.Backends, tables.Stale, tables.Targets)
		do(txn)
		if err := JudgeBackends(txn, tables); err != nil {
			t.Fatal(err)
		}
		txn.Commit()
	}
	var changes statedb.ChangeIterator[*Row[lb.Backend]]
	change(func(txn statedb.WriteTxn) { changes, _ = tables.Backends.Changes(txn) })
	defer changes.Close()
	empty := liveBytes()
	change(func(txn statedb.WriteTxn) {
		for i := range endpoints {
			at := i * 7919 % endpoints // a Service's pods are spread over the nodes
			ip := netip.AddrFrom4([4]byte{10, 1, byte(at / 100), byte(at % 100)})
			node := fmt.Sprintf("ip-172-16-0-%d", at/100)
			service := lb.Name{
				Namespace: fmt.Sprint("team-", i/1000), Name: fmt.Sprintf("%08x", uint32(i/10)*2654435761),
			}
			pod := fmt.Sprintf("%s-5d4f8c7b9-%05x", service, i*40503&0xfffff)
			_, _, _ = tables.Addresses.Insert(txn, NewRow(identity.Address{
				Cluster: "east", Prefix: netip.PrefixFrom(ip, 32), Identity: identity.Number(i / 10), Node: node,
				Endpoint: pod, Workload: "Deployment/" + service.Name,
			}))
			_, _, _ = tables.Backends.Insert(txn, NewRow(lb.Backend{
				Cluster: "east", Service: service, Address: ip, Node: node, Endpoint: pod, Slice: "_" + service.Name +
					"-x7k2p", Ports: []lb.BackendPort{{Name: "http", Protocol: l4.TCP, Port: 8080}},
			}))
			_, _, _ = tables.Targets.Insert(txn, NewRow(lb.Target{
				Cluster: "east", Node: node,
				Port: lb.PortKey{Service: service, Port: "http", Protocol: l4.TCP}, Address: ip, Number: 8080,
			}))
		}
	})
	each := (liveBytes() - empty) / endpoints
	t.Logf("%d bytes per endpoint", each)
	if rows := tables.Targets.NumObjects(tables.DB.ReadTxn()); rows != endpoints || each > 450 {
		t.Errorf("%d endpoints take %d bytes each, want %d and at most 450", rows, each, endpoints)
	}

	change(func(txn statedb.WriteTxn) {
		_ = tables.Addresses.DeleteAll(txn)
		_ = tables.Backends.DeleteAll(txn)
		_ = tables.Targets.DeleteAll(txn)
	})
	deletions, _ := changes.Next(tables.DB.ReadTxn())
	if n := len(statedb.Collect(deletions)); n != endpoints {
		t.Errorf("%d deletions were reported, want %d", n, endpoints)
	}
	for range 2 { // StateDB keeps the version before the last write.
		change(func(txn statedb.WriteTxn) {
			_, _, _ = tables.Addresses.Insert(txn, NewRow(identity.Address{}))
			_, _, _ = tables.Backends.Insert(txn, NewRow(lb.Backend{}))
			_, _, _ = tables.Targets.Insert(txn, NewRow(lb.Target{}))
		})
	}
	if left := (liveBytes() - empty) / endpoints; left > 10 {
		t.Errorf("%d bytes remain per deleted endpoint", left)
	}
	runtime.KeepAlive(tables)
}

// BenchmarkSliceChange removes or adds one of a slice's 100 backends in a table of
// 100,000, and reads the change.
func BenchmarkSliceChange(b *testing.B) {
	tables, err := NewTables()
	if err != nil {
		b.Fatal(err)
	}
	slice := func(n, size int) lb.Slice {
		s := lb.Slice{
			Cluster: "east", Service: lb.Name{Namespace: "web", Name: fmt.Sprint("shop-", n/100)},
			Slice: fmt.Sprint("_shop-", n), Ports: []lb.BackendPort{{Port: 80}},
		}
		for i := range size {
			s.Backends = append(s.Backends, lb.SliceBackend{
				Address:  netip.AddrFrom4([4]byte{10, byte(n >> 8), byte(n), byte(i)}),
				Endpoint: fmt.Sprint("web/shop-", n, "-", i),
			})
		}
		return s
	}
	txn := tables.DB.WriteTxn(tables.Backends)
	for n := range 1000 {
		_ = PutSlice(txn, tables, slice(n, 100))
	}
	changes, _ := tables.Backends.Changes(txn)
	read := func(txn statedb.ReadTxn) {
		all, _ := changes.Next(txn)
		for range all {
		}
	}
	read(txn.Commit())
	versions := []lb.Slice{slice(500, 99), slice(500, 100)}
	for i := 0; b.Loop(); i++ {
		txn := tables.DB.WriteTxn(tables.Backends)
		_ = PutSlice(txn, tables, versions[i%2])
		read(txn.Commit())
	}
}
