package match

import (
	"encoding/json"
	"net/url"
	"testing"

	"causeway/lb"
	"causeway/lb/routing"
)

func TestFiltersOfAServiceAreNoRoute(t *testing.T) {
	port := routing.ServicePort{Service: lb.Name{Namespace: "shop", Name: "web"}, Port: "80"}
	row := func(name string, created int64) routing.Change {
		return routing.Change{Route: &routing.Route{
			ID: routing.ID{Kind: routing.KindRoutePolicy, Name: name}, Created: created,
			Parents: []routing.Parent{{Service: port}, {Service: port}}, Filters: []routing.Filter{{}},
		}}
	}
	x := NewIndex()
	for _, c := range []routing.Change{row("a", 2), row("b", 1), row("a", 2)} {
		x.Apply(c)
	}
	if rows := x.FiltersOf(port).Rows; len(rows) != 2 || rows[0].ID.Name != "b" {
		t.Errorf("got %v, want b and then a", rows)
	}
	if x.AppliesInMesh(port, "shop") || !x.IsParent(port) {
		t.Error("the port needs a router, but no request must get 404")
	}
	x.Apply(routing.Change{Gone: new(row("a", 0).Key())})
	x.Apply(routing.Change{Gone: new(row("b", 0).Key())})
	if x.FiltersOf(port) != nil || x.IsParent(port) || x.AnyServiceFilters() {
		t.Error("the filters outlive their rows")
	}
}

func TestRestrictedListenerFailsClosedWithoutItsFilters(t *testing.T) {
	route := &routing.Route{Rules: []routing.Rule{{}}, Parents: []routing.Parent{
		{Listener: web}, {Listener: routing.ListenerKey{Of: edge, Name: "admin"}},
	}}
	// served reports whether a listener's row has routes after an agent has passed it on.
	served := func(filter routing.Filter, agentKnowsFilters bool) bool {
		c := routing.Change{Listeners: &routing.Listeners{ID: edge, Gateway: edge, Listeners: []routing.Listener{
			{Name: "web", Protocol: routing.HTTP, Port: 80},
			{Name: "admin", Protocol: routing.HTTP, Port: 80, Hostname: "admin", Filters: []routing.Filter{filter}},
		}}}
		value, err := c.Encode()
		if !agentKnowsFilters {
			var generic map[string]map[string]any
			json.Unmarshal(value, &generic)
			delete(generic["listeners"]["listeners"].([]any)[1].(map[string]any), "filters")
			value, _ = json.Marshal(generic)
		}
		if err == nil {
			c, err = routing.Decode(c.Key().String(), value)
		}
		if err != nil {
			t.Fatal(err)
		}
		x := newEdge(route)
		x.Apply(c)
		all, _ := x.Explain("", &url.URL{Scheme: "http", Host: "admin"}, nil)
		return all[0].Entry != nil
	}
	control := routing.Filter{JWT: &routing.JWT{}}
	setting := routing.Filter{HSTS: &routing.HSTS{}}
	if !served(control, true) || !served(setting, true) || !served(setting, false) {
		t.Error("a listener has lost its routes")
	}
	if served(control, false) {
		t.Error("a listener that has lost its access control is served")
	}
}
