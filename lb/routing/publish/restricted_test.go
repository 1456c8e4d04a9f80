package publish

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"causeway/lb/routing"
)

func TestRulesThatLeadToRestrictedPortsAreMarked(t *testing.T) {
	port := func(name string) routing.ServicePort {
		return routing.ServicePort{Port: name}
	}
	to := func(name string) routing.Rule {
		return routing.Rule{Backends: []routing.Backend{{ServicePort: port(name)}}}
	}
	row := func(name string, on routing.ServicePort, filters []routing.Filter, rules ...routing.Rule) routing.Change {
		return routing.Change{Route: &routing.Route{
			ID:      routing.ID{Kind: routing.KindHTTPRoute, Name: name},
			Parents: []routing.Parent{{Service: on}}, Filters: filters, Rules: rules,
		}}
	}
	mirror := to("web")
	mirror.Filters = []routing.Filter{{Mirror: &routing.Mirror{Backend: to("vault").Backends[0]}}}
	edge := row("edge", routing.ServicePort{}, nil, to("web"), to("vault"), mirror)
	policy := row("policy", port("vault"), []routing.Filter{{JWT: &routing.JWT{}}})
	m := newMarker()
	// expect takes the stored rows in order, each with the marks of its rules.
	expect := func(want string, changes ...routing.Change) []routing.Change {
		t.Helper()
		var got []string
		stored := m.mark(changes)
		for _, c := range stored {
			text := c.Key().ID.Name
			for i := 0; c.Route != nil && i < len(c.Route.Rules); i++ {
				encoded, _ := json.Marshal(c.Route.Rules[i])
				text += fmt.Sprint(":", strings.Count(string(encoded), "serviceFilters"))
			}
			got = append(got, text)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("got %q, want %q", got, want)
		}
		return stored
	}
	expect("edge:0:0:0 other:0", edge, row("other", port("web"), nil, to("web")))
	expect("policy mesh:1 edge:0:1:1", row("mesh", port("vault"), nil, to("web")), policy)
	expect("policy", policy)
	expect("edge:0:1:1", edge)
	canary := to("vault")
	canary.Canary = &routing.Canary{Weight: 10}
	marked := expect("canary:2", row("canary", routing.ServicePort{}, nil, canary))[0].Route
	if len(marked.Rules[0].Backends[0].Filters) != 1 || canary.Backends[0].Filters != nil {
		t.Error("a canary's backend has no mark, or its original has one")
	}
	expect("canary", routing.Change{Gone: new(row("canary", port(""), nil).Key())})
	expect("mesh", routing.Change{Gone: new(row("mesh", port(""), nil).Key())})
	expect("edge:0:0:0 policy", routing.Change{Gone: new(policy.Key())})

	settings := row("policy", port("vault"), []routing.Filter{{HSTS: &routing.HSTS{}}})
	expect("policy", settings)
	huge := row("policy", port("vault"), []routing.Filter{
		{ClientCertificate: &routing.ClientCertificate{CAs: strings.Repeat("x", routing.MaxRow)}},
	})
	closed := expect("policy edge:0:1:1", huge)[0]
	if _, err := closed.Encode(); err != nil || !closed.Route.Restricts() {
		t.Errorf("a row that is too large does not close its Service: %v", err)
	}
}

func TestMarksDoNotRemoveALargeRoute(t *testing.T) {
	vault := routing.ServicePort{Port: "http"}
	vault.Service.Namespace = "shop"
	vault.Service.Name = "vault"
	policy := &routing.Route{
		ID: routing.ID{Name: "policy"}, Parents: []routing.Parent{{Service: vault}},
		Filters: []routing.Filter{{JWT: &routing.JWT{}}},
	}
	route := &routing.Route{ID: routing.ID{Name: "large"}, Rules: []routing.Rule{
		{Backends: []routing.Backend{{ServicePort: vault}}},
		{Name: "admin", Filters: []routing.Filter{{BasicAuth: &routing.BasicAuth{}}}},
	}}
	value, _ := routing.Change{Route: route}.Encode()
	route.Rules[1].Name += strings.Repeat("x", routing.MaxRow-len(value))
	stored := newMarker().mark([]routing.Change{{Route: policy}, {Route: route}})[1]
	if _, err := stored.Encode(); err != nil {
		t.Fatal(err)
	}
	if rules := stored.Route.Rules; rules[0].Closed == nil || rules[1].Closed != nil || route.Rules[0].Closed != nil {
		t.Error("not only the stored rule that leads to the restricted port is closed")
	}
}
