package services

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/lb"
)

// fillMesh writes services of cluster west with ten backends each.
func fillMesh(tb testing.TB, tables *table.Tables, services int) {
	txn := tables.DB.WriteTxn(tables.Services, tables.Backends)
	defer txn.Commit()
	for i := range services {
		name := lb.Name{Namespace: "default", Name: fmt.Sprintf("app-%05d", i)}
		service := tabletest.Shop("west", 2, fmt.Sprintf("100.64.%d.%d", 1+i>>8, i&255))
		service.Name = name
		if _, _, err := tables.Services.Insert(txn, table.NewRow(service)); err != nil {
			tb.Fatal(err)
		}
		for j := range 10 {
			backend := tabletest.At(tabletest.Backend("west", 2, "10.2.0.1"), fmt.Sprint("node", (10*i+j)%900))
			backend.Service = name
			backend.Address = netip.AddrFrom4([4]byte{10, byte(2 + j), byte(i >> 8), byte(i)})
			if _, _, err := tables.Backends.Insert(txn, table.NewRow(backend)); err != nil {
				tb.Fatal(err)
			}
		}
	}
}

// A full sync commits in steps. The first has this node's pod, although its
// service sorts last, and After waits for the last.
func TestFullSyncDerivesLocalPodsFirst(t *testing.T) {
	const services = 2 * stepWork / 10
	tables := tabletest.New(t)
	fillMesh(t, tables, services)
	local := tabletest.At(tabletest.Backend("east", 1, "10.1.1.2"), eastNode.Name)
	tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.0.9"))
	tabletest.Put(t, tables, tables.Backends, local)

	b := New(tables, eastNode, nil, table.NewRefusals())
	first := make(chan statedb.ReadTxn, 1)
	last := make(chan statedb.ReadTxn, 1)
	b.follow.After(t.Context(), func() { first <- tables.DB.ReadTxn() })
	b.After(t.Context(), func() { last <- tables.DB.ReadTxn() })
	tabletest.Run(t, b.Run)
	read := <-first
	if n := tables.Targets.NumObjects(read); n > stepWork || len(tables.TargetsOf(read, local.Service)) != 1 {
		t.Errorf("the first step has %d targets, of which %v are local", n, tables.TargetsOf(read, local.Service))
	}
	select {
	case read = <-last:
	case <-time.After(tabletest.Timeout):
		t.Fatal("After did not call its function")
	}
	if n := tables.Targets.NumObjects(read); n != 10*services+1 {
		t.Errorf("After called its function with %d of %d targets", n, 10*services+1)
	}
}

// BenchmarkFullSync derives 10,000 services with 100,000 backends.
func BenchmarkFullSync(b *testing.B) {
	b.ReportAllocs()
	for b.Loop() {
		b.StopTimer()
		tables, err := table.NewTables()
		if err != nil {
			b.Fatal(err)
		}
		fillMesh(b, tables, 10_000)
		d := New(tables, eastNode, nil, table.NewRefusals())
		d.markAll(tables.DB.ReadTxn())
		b.StartTimer()
		for len(d.dirty) > 0 {
			if _, err := d.step(tables.DB.ReadTxn()); err != nil {
				b.Fatal(err)
			}
		}
	}
}
