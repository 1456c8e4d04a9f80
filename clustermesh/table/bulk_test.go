package table

import (
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"causeway/lb"
)

// PutSlice would ignore the changes of a field that the digest lacks.
func TestDigestCoversEveryField(t *testing.T) {
	backend := lb.Backend{Ports: make([]lb.BackendPort, 1)}
	var change func(name string, v reflect.Value)
	change = func(name string, v reflect.Value) {
		before := backendDigest(&backend)
		switch {
		case name == ".Cluster" || name == ".Service" || name == ".Slice":
			return // in the index key
		case v.Type() == reflect.TypeFor[netip.Addr]():
			v.Set(reflect.ValueOf(netip.MustParseAddr("10.1.1.2")))
		case v.Kind() == reflect.Struct:
			for i := range v.NumField() {
				change(name+"."+v.Type().Field(i).Name, v.Field(i))
			}
		case v.Kind() == reflect.Slice:
			change(name, v.Index(0))
		case v.Kind() == reflect.Pointer:
			v.Set(reflect.New(v.Type().Elem()))
		case v.Kind() == reflect.String:
			v.SetString("x")
		case v.Kind() == reflect.Bool:
			v.SetBool(true)
		default:
			v.SetUint(1)
		}
		if backendDigest(&backend) == before {
			t.Errorf("the digest ignores Backend%s", name)
		}
	}
	change("", reflect.ValueOf(&backend).Elem())
}

func TestIsNew(t *testing.T) {
	tables := newTestTables(t)
	rows := tables.Services
	key := tables.Services.Key(named("shop"))
	txn := tables.DB.WriteTxn(rows)
	defer txn.Abort()
	changes, err := rows.Changes(txn)
	if err != nil {
		t.Fatal(err)
	}
	defer changes.Close()
	write := func(what string, want bool) {
		if err := Write(txn, rows, key, named("shop")); err != nil {
			t.Fatal(err)
		}
		if row, revision, _ := rows.Get(txn, rows.ByKey(key)); row.IsNew() != want || revision != rows.Revision(txn) {
			t.Errorf("%s: IsNew is %v, at revision %d", what, row.IsNew(), revision)
		}
	}
	write("first row", true)
	write("update", false)
	if err := Remove(txn, rows, key); err != nil {
		t.Fatal(err)
	}
	write("after an unreported deletion", false)
}

func TestQuarantinedTargets(t *testing.T) {
	tables := newTestTables(t)
	var want []lb.Target
	for i := range 100 {
		target := lb.Target{Number: uint16(100 + i), ClusterID: uint8(i / 3), Quarantined: i%7 == 1}
		insert(t, tables, tables.Targets, target)
		if target.Quarantined {
			want = append(want, target)
		}
	}
	if got := slices.Collect(tables.QuarantinedTargets(tables.DB.ReadTxn())); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
