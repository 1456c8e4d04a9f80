package ui

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/browser"
	"causeway/observe/api"
	"causeway/observe/flow"
)

// longNamespace has 39 characters.
const longNamespace = "payments-settlement-reconciliation-prod"

// longName returns NAMESPACE/NAME. Names differ only near their ends.
func longName(i int) string {
	return fmt.Sprintf("%s/transaction-ledger-database-%02d-%s", longNamespace, i/2, []string{"primary", "replica"}[i%2])
}

// newLongMesh has 40 Services with long names, of which some fail, in an outage of west.
func newLongMesh(t *testing.T) *fakeMesh {
	m := newMesh(t)
	m.kill("west", true)
	client := "east/" + longNamespace + "/nightly-settlement-batch-processor"
	for i := range 40 {
		name := longName(i)
		m.more = append(m.more, serviceSpec{name: name, backends: [3]int{min(i, 1), 0, 2}})
		if i < 6 {
			m.send(call{from: client, to: "east/" + name, service: name, port: 5432, count: 4, path: "/entries", failing: i % 3})
		}
	}
	m.send(
		call{from: client, to: "north/" + longName(0), service: longName(0), port: 5432, count: 5, fate: "refused"},
		call{from: client, to: "north/" + longName(1), service: longName(0), port: 5432, count: 5, fate: "denied"},
	)

	down := api.Event{
		At: m.outageBegan, Kind: api.EventServiceDown, Cluster: "east", Service: longName(0),
		Lost: []api.LostCluster{{Cluster: "west", Why: api.LostUnreachable}},
	}
	recovered := api.Event{At: down.At.Add(3 * time.Minute), Kind: api.EventRecovered, Cluster: "east", Service: down.Service, To: []string{"west"}}
	again := down
	again.At = recovered.At.Add(20 * time.Second)
	m.events = []api.Event{down, recovered, again}
	m.troubled = []api.Event{again}
	for i := 1; i < 40; i++ {
		moved := again
		moved.Kind = api.EventFailover
		moved.Service = longName(i)
		moved.To = []string{"east"}
		m.troubled = append(m.troubled, moved)
	}

	m.charted = down.Service
	point := flow.Point{Start: down.At.Truncate(flow.SeriesStep).Unix(), Connections: 30, Failures: 9}
	m.series.Series = []flow.Series{{From: "east", To: "west", Points: []flow.Point{point}}}
	return m
}

// awaitRefreshes waits until the page has been patched with data from after the call.
func awaitRefreshes(p *browser.Page) {
	p.Eval(`window.refreshes = 0, document.addEventListener("refreshed", window.count ??= () => window.refreshes++)`)
	p.Wait("window.refreshes > 3")
}

// lengthenClusters gives the clusters names of about 30 characters, which refreshes leave alone.
const lengthenClusters = `document.querySelectorAll(".tag, .clusters strong").forEach((e) => {
	e.textContent = "production-europe-payments-" + e.textContent;
	e.toggleAttribute("data-keep");
})`

// With $RESULTS, it saves a screenshot of every page.
func TestBrowserLongNames(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	m := newLongMesh(t)
	m.addGateway(-time.Hour)
	base := start(t, Source{m.agent("east")}, Source{m.agent("north")})
	p := open(t, base)
	check := func(screenshot string) {
		p.WantReadable()
		if dir := os.Getenv("RESULTS"); dir != "" {
			p.Screenshot(filepath.Join(dir, screenshot))
		}
	}

	for _, width := range []int64{1280, 390} {
		p.Resize(width, 800)
		for name, path := range map[string]string{
			"overview": "/", "services": "/services", "service": "/service?name=" + longName(0),
			"flows": "/flows?service=" + longName(0), "map": "/map?select=east/" + longName(1), "gateways": "/gateways",
			"policy": "/policy?cluster=north&kind=NetworkPolicy&namespace=payments&name=ledger",
		} {
			p.Open(base + path)
			p.Wait(`!document.body.innerText.includes("Loading")`)
			check(fmt.Sprintf("long-names-%s-%d.png", name, width))
			p.Eval(lengthenClusters)
			check(fmt.Sprintf("long-clusters-%s-%d.png", name, width))
		}
	}
}

func TestBrowserFocusFollowsItsService(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	m := newMesh(t)
	m.more = []serviceSpec{{name: "shop/redis", local: true}, {name: "shop/archive", local: true}}
	base := start(t, m.sources()...)
	p := open(t, base)
	focus := func(name string) {
		p.Open(base + "/services")
		link := fmt.Sprintf(`[...document.querySelectorAll("#content a")].find((a) => a.text === %s)`, quote(name))
		p.Wait(link)
		p.Eval(link + ".focus()")
	}
	fail := func(name string) {
		m.send(call{from: "east/shop/frontend", to: "east/" + name, service: name, count: 5, fate: "refused"})
		p.WaitText("#content tbody th", name)
	}

	// Another row moves past it, it moves itself, and it moves to another table.
	for _, step := range [][2]string{{"shop/cart", "shop/search"}, {"shop/checkout", "shop/checkout"}, {"shop/redis", "shop/redis"}} {
		focus(step[0])
		fail(step[1])
		p.Type("\r")
		p.Wait(`location.pathname === "/service"`)
		want(t, p, `new URLSearchParams(location.search).get("name")`, step[0])
	}
}

func TestBrowserOpenFlowPausesOnlyTheFlows(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	m := newMesh(t)
	m.send(few...)
	p := open(t, start(t, Source{m.agent("east")})+"/service?name=shop/cart")
	p.Click(".expand")
	p.WaitText("#paused", "The flows are paused")

	m.kill("west", true)
	p.WaitText("#backends", "0 of 2 backends ready")
	want(t, p, `document.querySelectorAll(".details:not([hidden])").length`, "1")
	want(t, p, `document.getElementById("paused").getBoundingClientRect().bottom <= innerHeight`, "true")
}

func TestBrowserTabReachesEdges(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	m := newMesh(t)
	m.send(few...)
	p := open(t, start(t, m.sources()...)+"/map?window=15m")
	p.Wait(`document.querySelectorAll(".edge").length === 5`)
	p.Eval(`document.getElementById("map").focus()`)

	edges := 0
	for p.Type("\t"); p.Eval(`document.activeElement.closest("#map") !== null`) == "true"; p.Type("\t") {
		if p.Eval(`document.activeElement.matches(".edge")`) != "true" {
			continue
		}
		edges++
		id := p.Eval("document.activeElement.id")
		label := p.Eval("document.activeElement.textContent")
		_, to, _ := strings.Cut(strings.Split(label, ",")[0], " → ")

		p.Type("\r")
		p.Wait(`document.activeElement.id === "panel"`)
		p.WaitText("#panel h2", to)
		p.Type("\x1b")
		p.Wait(`!document.getElementById("panel") && document.activeElement.id === ` + quote(id))
	}
	if edges != 5 {
		t.Errorf("Tab reached %d of 5 edges", edges)
	}
}
