package ui

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/observe/api"
	"causeway/observe/flow"
)

// partition returns what north and west record when they lose each other. East reaches both.
func partition(at time.Time) []api.Event {
	return []api.Event{
		{At: at, Kind: api.EventPeerLost, Cluster: "north", Peer: "west"},
		{At: at, Kind: api.EventPeerLost, Cluster: "west", Peer: "north"},
		{
			At: at, Kind: api.EventServiceDown, Cluster: "north", Service: "shop/search",
			Lost: []api.LostCluster{{Cluster: "west", Why: api.LostUnreachable}},
		},
	}
}

func TestOutageBetweenPeers(t *testing.T) {
	t.Parallel()
	// The older one is no longer among the recent events.
	for age, text := range map[time.Duration]string{5 * time.Minute: "5 min", 3 * time.Hour: "3 h"} {
		m := newMesh(t)
		m.events = partition(time.Now().Add(-age))
		base := start(t, Source{m.agent("east")})

		page := await(t, base, "north and west cannot reach each other for "+text, "north ⇄ west down")
		wantOrder(t, section(page, "health"), "shop/search is down: west is unreachable", "seen by north",
			"Next: clustermesh troubleshoot west --context north")
		if strings.Count(page, `<line class="bad"`) != 1 || strings.Count(page, `<line class="good"`) != 2 {
			t.Errorf("want one broken and two working links in the diagram: %s", section(page, "clusters"))
		}
		await(t, base+"/services", "Traffic shop/search", " down ")
		await(t, base+"/service?name=shop/search", "For clients in north, shop/search is down: west is unreachable.")

		m.record(
			api.Event{At: time.Now(), Kind: api.EventPeerReturned, Cluster: "north", Peer: "west"},
			api.Event{At: time.Now(), Kind: api.EventRecovered, Cluster: "north", Service: "shop/search", To: []string{"west"}},
		)
		await(t, base, "west cannot reach north")
		m.record(api.Event{At: time.Now(), Kind: api.EventPeerReturned, Cluster: "west", Peer: "north"})
		page = await(t, base, "The mesh is healthy", "Not queried: north, west.")
		if strings.Count(page, `<line class="idle"`) != 1 {
			t.Errorf("the diagram lacks the link that is not measured: %s", section(page, "clusters"))
		}
	}
}

func TestOutageOfWhatWasRemovedIsOver(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.events = partition(m.outageBegan)
	for i := range m.events {
		m.events[i].Removed = true
	}
	await(t, start(t, Source{m.agent("east")}), "The mesh is healthy", "west is unreachable")
}

func TestSilentPeerIsNotHealthy(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.silent = []flow.NodeState{{Node: "north/", Error: "timeout"}}
	await(t, start(t, Source{m.agent("east")}), "The clusters are up", "traffic of the last 1 min · no report from north")
}

func TestUncheckedTrafficIsNotHealthy(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	west := m.agent("west")
	west.Flows = flow.Off("west/node1")
	await(t, start(t, Source{m.agent("east")}, Source{west}), "The clusters are up", "traffic is not checked in west")
}

func TestHeadlineCountsAllProblems(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	var down []api.Event
	for i := range 34 {
		name := fmt.Sprintf("team/app-%02d", i)
		m.more = append(m.more, serviceSpec{name: name})
		m.send(call{from: "east/shop/frontend", to: "east/" + name, service: name, count: 3, fate: "refused"})
		down = append(down, api.Event{At: m.outageBegan, Kind: api.EventServiceDown, Cluster: "east", Service: name})
	}
	// Their failed traffic is no further problem.
	await(t, start(t, m.sources()...), "The mesh has 34 problems", "31 more Services with problems", "% refused")

	m.change(func() { m.troubled = down })
	await(t, start(t, m.sources()...), "34 Services are down")
}

func TestListMarksFailovers(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	// Without a preference, the shares alone look normal. Only one fits into the status.
	for _, name := range []string{"shop/checkout", "shop/search"} {
		m.record(api.Event{At: m.outageBegan, Kind: api.EventFailover, Cluster: "east", Service: name, To: []string{"east"}})
	}
	m.troubled = m.events[:1]
	m.omitted = 1

	// That north's clients of shop/cart have never had local backends is no failover.
	page := await(t, start(t, m.sources()...)+"/services", "failed over – shop/search", "failed over – shop/cart")
	if n := strings.Count(textOf(page), "failed over"); n != 2 {
		t.Errorf("%d Services are marked: %s", n, textOf(page))
	}
}

func TestOutageNeverSharesARecoverysMark(t *testing.T) {
	now := time.Date(2027, 1, 4, 10, 15, 7, 0, time.UTC)
	event := func(ago time.Duration, cluster string, kind api.EventKind) api.Event {
		return api.Event{At: now.Add(-ago * time.Second), Kind: kind, Cluster: cluster, Service: "shop/cart"}
	}
	var flapping []api.Event
	for i := serviceEvents; i > 0; i-- {
		kinds := []api.EventKind{api.EventRecovered, api.EventServiceDown}
		flapping = append(flapping, event(time.Duration(40*i), "east", kinds[i%2]))
	}

	for name, c := range map[string]struct {
		events []api.Event
		want   string
	}{
		"again": {[]api.Event{
			event(300, "east", api.EventServiceDown), event(47, "east", api.EventRecovered), event(1, "east", api.EventServiceDown),
		}, "bad good bad "},
		"elsewhere": {[]api.Event{
			event(25, "east", api.EventServiceDown), event(15, "east", api.EventRecovered), event(5, "north", api.EventServiceDown),
		}, "bad good bad "},
		"worse":    {[]api.Event{event(20, "east", api.EventFailover), event(10, "east", api.EventServiceDown)}, "bad "},
		"flapping": {flapping, strings.Repeat("good bad ", serviceEvents/2)},
	} {
		rows := (&mesh{}).eventRows(c.events)
		slices.Reverse(rows)

		got := ""
		marks := axisUntil(now).marks(rows)
		for i, m := range marks {
			got += string(m.Tone) + " "
			if m.NumberX < 0 || m.NumberX > 100 || (i > 0 && m.NumberX-marks[i-1].NumberX < 4.99) {
				t.Errorf("%s: the number of %+v is out of the chart, or on another", name, m)
			}
		}
		if got != c.want {
			t.Errorf("%s: the marks are %q, want %q", name, got, c.want)
		}
	}
}

func TestDiagramTellsLongNamesApart(t *testing.T) {
	var clusters []clusterCard
	for _, name := range []string{"east", "production-eu-west-1-payments", "production-eu-west-2-payments"} {
		clusters = append(clusters, clusterCard{Name: name})
	}
	want := []string{"east", "…1-payments", "…2-payments"}
	for i, c := range topologyOf(clusters, nil).Clusters {
		if c.Label != want[i] {
			t.Errorf("%s has the label %q, want %q", c.Name, c.Label, want[i])
		}
	}
}
