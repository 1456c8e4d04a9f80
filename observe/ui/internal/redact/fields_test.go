package redact

import (
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"causeway/observe/api"
	"causeway/observe/flow"
)

// A new field is hidden, so a page that uses it would show a restricted user a zero.
func TestEveryFieldIsClassified(t *testing.T) {
	seen := map[reflect.Type]bool{}
	var visit func(reflect.Type)
	visit = func(typ reflect.Type) {
		switch kind := typ.Kind(); {
		case isScalar(typ) || seen[typ]:
			return
		case kind == reflect.Pointer, kind == reflect.Slice, kind == reflect.Map && isScalar(typ.Key()):
			visit(typ.Elem())
			return
		}
		c, known := classes()[typ]
		seen[typ] = true
		if !known {
			t.Errorf("%v is reachable through shown fields: add it to classes in fields.go", typ)
			return
		}
		shown := strings.Fields(c.shown)
		hidden := strings.Fields(c.hidden)
		var names []string
		for field := range typ.Fields() {
			names = append(names, field.Name)
			if slices.Contains(shown, field.Name) {
				visit(field.Type)
			} else if c.hidden != "*" && !slices.Contains(hidden, field.Name) {
				t.Errorf("%v.%s is new: list it as shown or hidden in fields.go", typ, field.Name)
			}
		}
		for _, name := range slices.Concat(shown, hidden) {
			if name != "*" && !slices.Contains(names, name) {
				t.Errorf("%v has no field %s", typ, name)
			}
		}
	}
	for _, root := range []any{
		api.Status{}, api.ServiceSummary{}, api.PolicyStatus{}, api.PolicyRules{}, api.PolicyAnswer{}, api.GatewayList{},
		api.History{}, flow.Item{}, flow.Graph{}, flow.Filter{},
	} {
		visit(reflect.TypeOf(root))
	}
	for typ := range classes() {
		if !seen[typ] {
			t.Errorf("%v is classified, but not reachable", typ)
		}
	}
	// superset copies these by hand.
	if n := of[flow.Query]().NumField(); n != 8 {
		t.Errorf("flow.Query has %d fields: handle the new one in observer.go", n)
	}
}

func TestEveryRouteIsFiltered(t *testing.T) {
	filtered := slices.AppendSeq([]string{
		"POST " + api.PathObserve, "GET " + api.PathObserveGraph, "GET " + api.PathObserveNodes, // by Observer
	}, maps.Keys(routes))
	if got, want := slices.Sorted(slices.Values(filtered)), slices.Sorted(slices.Values(api.UIRoutes())); !slices.Equal(got, want) {
		t.Errorf("the filter covers\n%q, and agents serve\n%q", got, want)
	}
	client := To([]string{"shop"}).Client(api.NewClient("unused"))
	if _, err := client.Endpoints(t.Context()); !errors.Is(err, errNoRoute) {
		t.Errorf("another route: %v", err)
	}
	if _, err := client.Observer().Nodes(t.Context(), flow.Mesh); !errors.Is(err, errNoRoute) {
		t.Errorf("unfiltered flows: %v", err)
	}
}
