package ui

import (
	"net/http"
	"strings"
	"testing"
)

func TestSearchFindsIdleServices(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.more = []serviceSpec{{name: "shop/archive", local: true}, {name: "payments/archive", local: true}}
	base := start(t, m.sources()...)

	page := await(t, base+"/services?q=ARCHIV", "No global Service matches", "payments/archive", "shop/archive")
	if n := strings.Count(textOf(page), "shop/archive"); n != 1 {
		t.Errorf("a Service of three clusters is listed %d times", n)
	}
	page = await(t, base+"/services?q=nothing", "No Service matches “nothing”.")
	if strings.Contains(page, "To make a Service global") {
		t.Errorf("a search advises an annotation: %s", textOf(page))
	}
	await(t, base+"/service?name=archive", "payments/archive", "shop/archive")

	_, as := startShared(t, m.agent("east"))
	if page := await(t, as("shop:@")+"/services?q=arch", "shop/archive"); strings.Contains(page, "payments") {
		t.Errorf("a user finds another namespace's Service: %s", textOf(page))
	}
}

func TestSearchThroughAnAgentOf06(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.listsNoOthers = true
	await(t, start(t, Source{m.agent("east")})+"/services?q=archive",
		"No Service matches “archive” among the global ones and those with traffic.", "too old")
}

func TestMapFindsAServiceByItsName(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.send(few[0], call{from: "east/shop/frontend", to: "east/shop/postgres", service: "shop/orders", port: 5432})
	base := start(t, m.sources()...)
	if page := await(t, base+"/map?q=orders", "frontend → postgres"); strings.Contains(textOf(page), "cart") {
		t.Errorf("the map has an edge that does not match: %s", textOf(page))
	}
	await(t, base+"/map?q=archive", "No traffic of this period matches", "search the Services")
}

func TestInvalidFilterKeepsTheForm(t *testing.T) {
	t.Parallel()
	resp, page := get(t, http.MethodGet, start(t, Source{newMesh(t).agent("east")})+"/flows?workload=cart&port=http")
	for _, want := range []string{`name="workload" value="cart"`, `name="port" value="http"`, "want a number", `data-every="0"`} {
		if resp.StatusCode != http.StatusBadRequest || !strings.Contains(page, want) {
			t.Errorf("got %d, want 400 with %s: %s", resp.StatusCode, want, textOf(page))
		}
	}
}
