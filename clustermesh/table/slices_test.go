package table

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"causeway/internal/l4"
	"causeway/lb"
)

func TestPutSliceWritesOnlyWhatChanged(t *testing.T) {
	tables, err := NewTables()
	if err != nil {
		t.Fatal(err)
	}
	ip := netip.MustParseAddr
	s := lb.Slice{Cluster: "west", ClusterID: 2, Service: lb.Name{Namespace: "default", Name: "shop"}, Slice: "_shop-a"}
	for _, step := range []struct {
		name   string
		change func()
		writes uint64
	}{
		{"new", func() {
			s.Ports = []lb.BackendPort{{Protocol: l4.TCP, Port: 80}}
			s.Backends = []lb.SliceBackend{
				{Address: ip("10.2.0.1")}, {Address: ip("10.2.0.2")}, {Address: ip("10.2.0.3")},
			}
		}, 3},
		{"same", func() { s.Sequence++ }, 0},
		{"terminating", func() { s.Backends[1].Terminating = true }, 1},
		{"ready again", func() { s.Backends[1].Terminating = false }, 1},
		{"long name", func() { s.Backends[0].Endpoint = "default/" + strings.Repeat("x", 200) }, 1},
		{"same text in another field", func() { s.Backends[0].Endpoint, s.Backends[0].Hostname = "", s.Backends[0].Endpoint }, 1},
		{"replaced", func() { s.Backends[2].Address = ip("10.2.0.4") }, 2},
		{"port", func() { s.Ports = []lb.BackendPort{{Protocol: l4.TCP, Port: 81}} }, 3},
		{"removed", func() { s.Backends = s.Backends[1:] }, 1},
		{"empty", func() { s.Backends = nil }, 2},
	} {
		step.change()
		txn := tables.DB.WriteTxn(tables.Backends)
		before := tables.Backends.Revision(txn)
		if err := PutSlice(txn, tables, s); err != nil {
			t.Fatal(err)
		}
		read := txn.Commit()
		if got := tables.BackendsOf(read, s.Service); !slices.EqualFunc(got, s.Rows(), lb.Backend.Equal) {
			t.Errorf("%s: the rows are %v, want %v", step.name, got, s.Rows())
		}
		if writes := tables.Backends.Revision(read) - before; writes != step.writes {
			t.Errorf("%s: %d writes, want %d", step.name, writes, step.writes)
		}
	}
}
