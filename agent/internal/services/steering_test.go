package services

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
)

func TestSpilloverAndRamp(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := tabletest.New(t)
		declare := func(minReady string, unready uint16) {
			tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9", func(s *lb.Service) {
				s.Unready = unready
				s.Annotations = map[string]string{lb.AnnotationFailover: "east,west", lb.AnnotationL7: "enabled"}
				if minReady != "" {
					s.Annotations[lb.AnnotationMinReady] = minReady
				}
			}))
		}
		want := func(after time.Duration, want string) {
			t.Helper()
			time.Sleep(after + 100*time.Millisecond)
			txn := tables.DB.ReadTxn()
			split := slices.Collect(tables.Frontends.Objects(txn))[0].Split
			route := slices.Collect(tables.Routes.Objects(txn))[0]
			if got := fmt.Sprintf("%v %v %s", split.Clusters, route.Readiness, split.Reason); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		declare("", 8)
		tabletest.Put(t, tables, tables.Services, tabletest.Shop("west", 2, "100.64.128.9"))
		tabletest.Put(t, tables, tables.Backends, tabletest.Backend("east", 1, "10.1.1.1"),
			tabletest.At(tabletest.Backend("east", 1, "10.1.2.1"), "node2"), tabletest.Backend("west", 2, "10.2.1.1"))
		startDeriver(t, tables, nil)
		want(0, "[{east 1 0} {west 2 0}] [] ")
		declare("50%", 8)
		want(0, "[{east 1 4000} {west 2 6000}] [{east 8 0}] spillover: east has 2 of 10 ready")
		tabletest.Put(t, tables, tables.Liveness, tabletest.Dead("east", "node2", true))
		want(0, "[{east 1 2000} {west 2 8000}] [{east 8 0}] spillover: east has 1 of 10 ready")
		declare("50%", 0)
		want(2*time.Second, "[{east 1 5000} {west 2 5000}] [{east 0 50}] spillover: east is ramping up")
		want(5*time.Second, "[{east 1 0} {west 2 0}] [] first in the failover order")
		tabletest.Put(t, tables, tables.Drains, identity.Drain{Cluster: "east", Drained: true})
		want(0, "[{west 2 0}] [] failover: no ready backend in east")
		tabletest.Put(t, tables, tables.Drains, identity.Drain{Cluster: "east"})
		want(0, "[{east 1 1000} {west 2 9000}] [{east 0 90}] spillover: east is ramping up")
		declare("", 0)
		want(0, "[{east 1 0} {west 2 0}] [] ")
	})
}

func TestUnreadyPodsAloneDeriveNoTargets(t *testing.T) {
	s := New(tabletest.New(t), eastNode, nil, table.NewRefusals()).steering
	shop := tabletest.Shop("east", 1, "100.64.64.9")
	s.onService(shop, false)
	shop.Unready = 1
	if s.onService(shop, false) {
		t.Error("an unready pod derives the whole service")
	}
	shop.Unready = 2
	shop.InternalLocal = true
	if !s.onService(shop, false) {
		t.Error("an unready pod hides another change")
	}
}
