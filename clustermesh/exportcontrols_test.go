package clustermesh

import (
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
	"causeway/lb/routing"
)

func TestExporterPublishesAccessControls(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		k := newKube(t, "node1", newEast(t).Client()).start()
		s := shop(true, true)
		expect := func(want lb.Controls) {
			t.Helper()
			time.Sleep(time.Minute)
			entry, _ := k.store.Get(t.Context(), lb.ServiceKey("east", s.Name))
			if got, err := lb.DecodeService(entry.Key, entry.Value); err != nil || got.Ports[0].Controls != want {
				t.Fatalf("got %s, %v; want the controls %q", entry.Value, err, want)
			}
		}
		tabletest.Put(t, k.tables, k.tables.Services, s)
		close(k.synced)
		expect("")
		guard := &routing.Route{ID: routing.ID{Name: "guard"}, Guards: []routing.Guard{{Service: s.Name, Ports: []string{"http"}}}}
		tabletest.Put(t, k.tables, k.tables.GatewayRoutes, guard, &routing.Route{
			ID: routing.ID{Name: "policy"}, Filters: []routing.Filter{{BasicAuth: &routing.BasicAuth{}}},
			Parents: []routing.Parent{{Service: routing.ServicePort{Service: s.Name, Port: "http"}}},
		})
		expect("basicAuth")
		s = shop(true, true)
		s.Ports[0].Name = "renamed"
		tabletest.Put(t, k.tables, k.tables.Services, s)
		expect(lb.ControlClosed)
		tabletest.Remove(t, k.tables, k.tables.GatewayRoutes, guard.ID.String())
		expect("")
	})
}
