package services

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/l4"
	"causeway/lb"
)

// A frontend is programmed after the first of its own backends, or immediately
// if it has none.
func TestFrontendsWaitForTargets(t *testing.T) {
	shop := lb.Name{Namespace: "default", Name: "shop"}
	port := func(number uint16) lb.PortKey {
		return lb.PortKey{Service: shop, Port: fmt.Sprint(number), Protocol: l4.TCP, Family: lb.IPv4}
	}
	bubble.Test(t, func(t *testing.T) {
		tables, err := table.NewTables()
		if err != nil {
			t.Fatal(err)
		}
		var rows []*table.Row[lb.Target]
		txn := tables.DB.WriteTxn(tables.Targets)
		for _, at := range []struct {
			address string
			port    uint16
		}{{"10.1.0.1", 80}, {"10.1.0.2", 80}, {"10.1.0.1", 443}} {
			row := table.NewRow(lb.Target{
				Port: port(at.port), Address: netip.MustParseAddr(at.address), Number: 8080})
			if _, _, err := tables.Targets.Insert(txn, row); err != nil {
				t.Fatal(err)
			}
			rows = append(rows, row)
		}
		txn.Commit()
		var came [3]atomic.Bool
		for i, number := range []uint16{80, 443, 8443} {
			go func() {
				if err := (TargetsFirst{tables}).Update(t.Context(),
					lb.Frontend{ServicePort: port(number)}); err != nil {
					t.Error(err)
				}
				came[i].Store(true)
			}()
		}
		expect := func(when string, want [3]bool) {
			t.Helper()
			synctest.Wait()
			if got := [3]bool{came[0].Load(), came[1].Load(), came[2].Load()}; got != want {
				t.Errorf("%s ports 80, 443 and 8443 came: %v, want %v", when, got, want)
			}
		}
		expect("before any backend", [3]bool{false, false, true})
		answer := func(row *table.Row[lb.Target], kind table.StatusKind) {
			row.Answer(&table.Status{Kind: kind})
			tables.Targets.Answered()
		}
		answer(rows[0], table.Failed)
		expect("after one that failed", [3]bool{false, false, true})
		answer(rows[1], table.Done)
		expect("after the first at port 80", [3]bool{true, false, true})
		answer(rows[2], table.Failed)
		expect("when all have been tried", [3]bool{true, true, true})
	})
}

// fakeFrontends maps the addresses of the kernel's frontends to their ports.
type fakeFrontends map[string]lb.PortKey

func (l fakeFrontends) LeadsTo(f lb.FrontendKey, port lb.PortKey) bool {
	return l[f.Address.String()] == port
}

func (l fakeFrontends) Update(_ context.Context, f lb.Frontend) error {
	l[f.Address.String()] = f.ServicePort
	return nil
}

func (l fakeFrontends) Delete(_ context.Context, f lb.Frontend) error {
	delete(l, f.Address.String())
	return nil
}

func (l fakeFrontends) Prune(context.Context, iter.Seq[lb.Frontend], func(identity.ClusterID) bool) error {
	return nil
}

func (l fakeFrontends) DeleteTo(port lb.PortKey) error {
	maps.DeleteFunc(l, func(_ string, to lb.PortKey) bool { return to == port })
	return nil
}

// If a service has no frontends left, those in the kernel are removed before
// its targets. Otherwise they are only repointed, which must happen first if
// they used a topology subset.
func TestFrontendsGoBeforeTargets(t *testing.T) {
	tables, err := table.NewTables()
	if err != nil {
		t.Fatal(err)
	}
	port := func(service, name string) lb.PortKey {
		return lb.PortKey{
			Service: lb.Name{Namespace: "default", Name: service}, Port: name, Protocol: l4.TCP, Family: lb.IPv4,
		}
	}
	txn := tables.DB.WriteTxn(tables.Frontends)
	renamed := lb.Frontend{
		Address: netip.MustParseAddr("10.96.0.1"), Port: 80, Protocol: l4.TCP,
		ServicePort: port("renamed", "new"),
	}
	turned := renamed
	near := port("turned", "http")
	turned.Address = netip.MustParseAddr("10.96.0.2")
	turned.ServicePort = near
	near.Near = lb.SameZone
	for _, f := range []lb.Frontend{renamed, turned} {
		if _, _, err := tables.Frontends.Insert(txn, table.NewRow(f)); err != nil {
			t.Fatal(err)
		}
	}
	txn.Commit()
	kernel := fakeFrontends{
		"10.96.0.1": port("renamed", "old"), "10.96.0.2": near, "10.96.0.3": port("unwanted", "http"),
		"10.96.0.4": port("other", "http"),
	}
	for _, gone := range []lb.PortKey{port("renamed", "old"), port("unwanted", "http"), near} {
		if err := (FrontendsFirst{tables, kernel}).Delete(t.Context(),
			lb.Target{Port: gone}); err != nil {
			t.Fatal(err)
		}
	}
	if want := (fakeFrontends{
		"10.96.0.1": port("renamed", "old"), "10.96.0.2": turned.ServicePort, "10.96.0.4": port("other", "http"),
	}); !maps.Equal(kernel, want) {
		t.Errorf("the kernel's frontends lead to %v, want %v", kernel, want)
	}
}
