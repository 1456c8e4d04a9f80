package ui

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"causeway/internal/problem"
	"causeway/observe/api"
	"causeway/observe/flow"
)

// newOutage returns a mesh that lost west five minutes ago. shop/search is down, and
// 29 Services have failed over.
func newOutage(t *testing.T) *fakeMesh {
	m := newMesh(t)
	m.kill("west", true)

	failedOver := []string{"shop/cart"}
	for i := range 28 {
		failedOver = append(failedOver, fmt.Sprintf("team/app-%02d", i))
	}
	for i, cluster := range []string{"east", "north"} {
		event := api.Event{At: m.outageBegan.Add(time.Duration(i) * time.Second), Cluster: cluster}
		lost := event
		lost.Kind = api.EventPeerLost
		lost.Peer = "west"
		m.events = append(m.events, lost)

		event.Lost = []api.LostCluster{{Cluster: "west", Why: api.LostUnreachable}}
		event.Kind = api.EventServiceDown
		event.Service = "shop/search"
		m.troubled = append(m.troubled, event)
		event.Kind = api.EventFailover
		event.To = []string{"east"}
		for _, event.Service = range failedOver {
			m.troubled = append(m.troubled, event)
		}
	}
	m.events = append(m.events, m.troubled...)

	// Both clusters' clients sent shop/cart 2 connections per second.
	moved := m.outageBegan.Truncate(flow.SeriesStep)
	points := func(from, until time.Time) (all []flow.Point) {
		for at := from; at.Before(until); at = at.Add(flow.SeriesStep) {
			all = append(all, flow.Point{Start: at.Unix(), Connections: 30})
		}
		return all
	}
	for _, from := range []string{"east", "north"} {
		before := points(moved.Add(-8*time.Minute), moved)
		before[len(before)-1].Failures = 3
		m.series.Series = append(m.series.Series, flow.Series{From: from, To: "west", Points: before},
			flow.Series{From: from, To: "east", Points: points(moved, moved.Add(4*time.Minute))})
	}
	m.series.Restarted = []flow.NodeState{{Node: "north/node2", Started: moved.Add(-7 * time.Minute)}}
	return m
}

// section returns the HTML of a page's section.
func section(page, id string) string {
	_, page, _ = strings.Cut(page, `<section id="`+id+`"`)
	page, _, _ = strings.Cut(page, "</section>")
	return "<section" + page
}

func TestOverviewLeadsWithOneCause(t *testing.T) {
	t.Parallel()
	m := newOutage(t)
	m.send(call{from: "east/shop/frontend", to: "west/shop/search", service: "shop/search", count: 9, fate: "refused"})
	page := await(t, start(t, m.sources()...), "9 refused", "shop/cart 2/2", "The same for 28 more")

	health := section(page, "health")
	wantOrder(t, health, "west is unreachable for 5 min, since "+timeOfDay(m.outageBegan),
		"shop/search is down: west is unreachable", "seen by east north",
		"shop/cart failed over to east: west is unreachable", "team/app-27",
		"Next: clustermesh troubleshoot west --context east",
		"consequences", "i/o timeout", "9 refused", "The agent west/node1 is not responding")
	if strings.Count(health, `class="command"`) != 1 || strings.Count(page, "The agent west/node1") != 1 {
		t.Errorf("want one command, and the silent agent only as a consequence:\n%s", textOf(page))
	}

	events := section(page, "events")
	wantOrder(t, events, "shop/cart failed over to east", "shop/search is down", "west is unreachable seen by east north")
	if rows := strings.Count(events, "<li "); rows != 3 {
		t.Errorf("one outage takes %d rows:\n%s", rows, textOf(events))
	}
}

func TestUnrelatedProblemsAreNotFolded(t *testing.T) {
	t.Parallel()
	m := newOutage(t)
	m.problems = []api.Problem{{ID: problem.MapFull, Message: "the map of backends is full"}}
	m.send(call{from: "east/shop/cart", to: "east/shop/redis", service: "shop/redis", count: 9, fate: "refused"})
	page := await(t, start(t, m.sources()...), "9 refused")

	_, others, _ := strings.Cut(page, "<article")
	wantOrder(t, others, "A BPF map is full", "the map of backends is full", "Service shop/redis", "9 refused")
}

func TestServiceLeadsBeforeAWarning(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.problems = []api.Problem{{ID: problem.PathMTU, Message: "the MTU is 1280", Degraded: true}}
	m.troubled = []api.Event{{
		At: m.outageBegan, Kind: api.EventFailover, Cluster: "east", Service: "shop/cart", To: []string{"west"},
		Lost: []api.LostCluster{{Cluster: "east", Why: api.LostNotReady}},
	}}
	wantOrder(t, await(t, start(t, m.sources()...), "failed over"),
		"shop/cart failed over to west: east has no ready backend for 5 min",
		"Next: clustermesh troubleshoot service/shop/cart --context east", "The path MTU is reduced")
}

func TestSharedOverviewHasTheCause(t *testing.T) {
	t.Parallel()
	_, as := startShared(t, newOutage(t).agent("east"))
	for _, path := range []string{"/", "/service?name=shop/cart"} {
		page := await(t, as("shop:@")+path, "shop/cart failed over to east")
		if strings.Contains(page, "team/") {
			t.Errorf("%s names another namespace: %s", path, textOf(page))
		}
	}
	await(t, as("shop:@")+"/", "west is unreachable for 5 min", "shop/search is down")
	await(t, as("shop:@")+"/service?name=shop/cart", "Connections per second", "west: 2.0")

	if text := textOf(await(t, as("team:@")+"/service?name=shop/cart", "No queried cluster")); strings.Contains(text, "per second") {
		t.Errorf("another namespace's user sees the chart: %s", text)
	}
}

func TestServiceChartsAnOutage(t *testing.T) {
	t.Parallel()
	m := newOutage(t)
	page := section(await(t, start(t, m.sources()...)+"/service?name=shop/cart", "per second", "failed over"), "history")

	// Both agents report north's traffic to east, which must count once.
	moved := m.outageBegan.Truncate(flow.SeriesStep)
	for _, summary := range []string{
		"east: up to 4.0, between " + timeOfDay(moved) + " and " + timeOfDay(moved.Add(4*time.Minute)),
		"west: up to 4.0, between " + timeOfDay(moved.Add(-8*time.Minute)) + " and " + timeOfDay(moved),
		"Errors per second. west: up to 0.4, between " + timeOfDay(moved.Add(-flow.SeriesStep)),
	} {
		if !strings.Contains(page, summary) {
			t.Errorf("no chart is described as %q", summary)
		}
	}

	wantOrder(t, page, "Traffic from clients in west is missing: the cluster is unreachable",
		"started later: north/node2 at "+timeOfDay(moved.Add(-7*time.Minute)), "6 failed",
		"Events 1 "+timeOfDay(m.outageBegan)+" shop/cart failed over to east")
	if marks := strings.Count(page, `<g class="mark `); marks != 2 || strings.Contains(page, "shop/search") {
		t.Errorf("want one mark in each chart, and no other Service; got %d: %s", marks, textOf(page))
	}
}

func TestMarksAreWhereTheBarsChange(t *testing.T) {
	now := time.Date(2027, 1, 4, 10, 15, 7, 0, time.UTC)
	axis := axisUntil(now)
	moved := time.Date(2027, 1, 4, 10, 10, 0, 0, time.UTC)
	served := (&mesh{}).servedSteps(axis, []flow.Series{{To: "east", Points: []flow.Point{
		{Start: moved.Unix(), Requests: 15},
		{Start: now.Unix() - 7, Requests: 1}, // in progress
	}}})
	if got := chartsOf(axis, served)[0].Layers[0].Path; got != "M40.08 0.0h.84v100.0h-.84z" {
		t.Errorf("the bars are %s", got)
	}

	rows := []eventRow{{At: now}, {At: moved.Add(time.Second)}, {At: moved}}
	marks := axis.marks(rows)
	if len(marks) != 2 || marks[0].X != 65.57 || rows[0].Mark != 2 || rows[1].Mark != 1 { // 40 of 61 steps
		t.Errorf("got %+v for %+v", marks, rows)
	}
}

func TestUnqueriedClustersAreMarked(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.send(few...)
	base := start(t, Source{m.agent("east")}, Source{m.agent("north")})
	page := await(t, base+"/map", "west · not queried", "Not queried: west.", "clustermesh ui --all-contexts")
	if n := strings.Count(page, "· not queried"); n != 1 {
		t.Errorf("%d clusters are marked", n)
	}
	await(t, base+"/service?name=shop/cart", "Not queried: west.")
}
