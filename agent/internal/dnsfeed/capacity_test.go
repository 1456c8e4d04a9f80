package dnsfeed

import (
	"net/netip"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/scope"
	"causeway/lb"
	"causeway/lb/globaldns"
)

func TestAnswersSpillOver(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		p := newPublishing(t)
		tables := p.cfg.Tables
		unready := func(n uint16) {
			tabletest.Put(t, tables, tables.Services, lb.Service{
				Cluster: "east", Name: shopService, Unready: n,
				Annotations: map[string]string{lb.AnnotationFailover: "east,west", lb.AnnotationMinReady: "100%"},
			})
		}
		backend := func(node, ip string) {
			tabletest.Put(t, tables, tables.Backends, lb.Backend{
				Cluster: "east", Service: shopService, Node: node, Slice: node, Address: netip.MustParseAddr(ip),
			})
		}
		wantEast := func(after time.Duration, percent float64) {
			t.Helper()
			time.Sleep(after + time.Millisecond)
			stored, err := p.store.List(t.Context(), globaldns.DocumentsPrefix("east")+shopID.Path())
			if err != nil || len(stored) != 1 {
				t.Fatal(stored, err)
			}
			east, err := globaldns.DecodeDocument("east", stored[0].Key, stored[0].Value)
			if err != nil {
				t.Fatal(err)
			}
			view := globaldns.View{Self: "east", Zones: []string{zone}, Imports: map[string]scope.Namespaces{"west": {}}}
			resolved := globaldns.Resolve(view, shopHost, []*globaldns.Document{east, offer("west", "192.0.2.9", shopHost)})
			health := globaldns.Health{Clusters: map[string]globaldns.ClusterState{"east": {Alive: true}, "west": {Alive: true}}}
			if got := describeName(shopHost, resolved, health).Clusters; got[0].Share != percent {
				t.Errorf("the answers are %+v, want %v%% for east", got, percent)
			}
		}
		unready(4)
		backend("node1", "10.0.0.1")
		backend("node1", "fd00::1")
		defer start(t, NewPublisher(p.cfg).Run)()
		wantEast(2*campaignSpread, 20)
		backend("node2", "10.0.0.2")
		unready(0)
		wantEast(2*time.Second, 50)
		wantEast(5*time.Second, 100)
		tabletest.Put(t, tables, tables.Liveness, identity.Liveness{Cluster: "east", Node: "node2", Quarantined: true})
		wantEast(time.Second, 50)
	})
}
