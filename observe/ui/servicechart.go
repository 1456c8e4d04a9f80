package ui

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/observe/flow"
)

const (
	// seriesAge is how often a Service's series are read. They gain a step every 15 s.
	seriesAge = 5 * time.Second
	// serviceEvents is the number of rows under a Service's charts.
	serviceEvents = 20
)

// serviceCharts is a Service's traffic by serving cluster, over time.
type serviceCharts struct {
	Unavailable string
	Charts      []chart
	Legend      []clusterTag
	Ticks       []tick
	Marks       []mark
	// Incomplete is the percentage of the width, from the left, that lacks a node's counts.
	Incomplete float64
	// Gaps say whose traffic is not counted.
	Gaps []string
	// Minutes has the charts' counts as a table, with a cell for each of Legend.
	Minutes []minuteRow
	Zone    string
	Events  timeline
}

type minuteRow struct {
	Time  string
	Cells []flow.Point
}

// servedSteps is the traffic to the backends in one cluster.
type servedSteps struct {
	clusterTag
	points [chartSteps]flow.Point
}

// serviceGraph takes a Service's stored name.
func (s *server) serviceGraph(r *request, service string) result[flow.Graph] {
	all := observers(r.mesh.views)
	return loadFlowsEvery(s, r, "series "+service, seriesAge, func(ctx context.Context) (flow.Graph, error) {
		return all.ServiceGraph(ctx, flow.Mesh, service)
	})
}

func (m *mesh) serviceCharts(res result[flow.Graph], events timeline) serviceCharts {
	c := serviceCharts{Unavailable: unavailable(res, "the traffic over time"), Events: events}
	if c.Unavailable != "" {
		return c
	}

	// The axis ends with the data, so that old data does not look like a loss of traffic.
	axis := axisUntil(res.at)
	served := m.servedSteps(axis, res.value.Series)
	c.Charts, c.Minutes = chartsOf(axis, served), minuteRows(axis, served)
	for _, s := range served {
		c.Legend = append(c.Legend, s.clusterTag)
	}

	c.Ticks, c.Zone = axis.ticks(), res.at.Local().Format("MST")
	if len(served) > 0 {
		c.Marks = axis.marks(c.Events.Rows)
	}
	c.addGaps(m, axis, res.value)
	return c
}

// servedSteps sums the series by serving cluster.
func (m *mesh) servedSteps(axis timeAxis, series []flow.Series) (all []*servedSteps) {
	byCluster := map[string]*servedSteps{}
	for _, s := range series {
		for _, p := range s.Points {
			step := axis.step(time.Unix(p.Start, 0))
			if step < 0 || step >= chartSteps {
				continue
			}
			if byCluster[s.To] == nil {
				byCluster[s.To] = &servedSteps{clusterTag: m.tag(s.To)}
			}
			byCluster[s.To].points[step].Add(p)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(byCluster)) {
		if name != "" {
			all = append(all, byCluster[name])
		}
	}
	if unserved := byCluster[""]; unserved != nil {
		unserved.clusterTag = clusterTag{Name: "no backend", Color: "unserved"}
		all = append(all, unserved)
	}
	return all
}

func chartsOf(axis timeAxis, served []*servedSteps) []chart {
	if len(served) == 0 {
		return nil
	}
	layers := func(count func(flow.Point) uint64) (all []layer) {
		for _, s := range served {
			l := layer{clusterTag: s.clusterTag}
			for step, p := range s.points {
				l.rates[step] = float64(count(p)) / flow.SeriesStep.Seconds()
			}
			all = append(all, l)
		}
		return all
	}

	var total flow.Point
	onlyBytes := 0
	for _, s := range served {
		for _, p := range s.points {
			total.Add(p)
			if p.Attempts() == 0 && p.Bytes > 0 {
				onlyBytes++
			}
		}
	}
	unit := "Connections"
	switch {
	case total.Requests > 0 && total.Connections > 0:
		unit = "Requests and connections"
	case total.Requests > 0:
		unit = "Requests"
	}

	charts := []chart{
		chartOf("traffic", unit+" per second", axis, layers(flow.Point.Attempts), number),
		chartOf("errors", "Errors per second", axis, layers(func(p flow.Point) uint64 { return p.Failures }), number),
	}

	// Only bytes show where long-lived connections go. A few such steps are normal
	// where short connections end.
	if onlyBytes > 4 {
		bytes := layers(func(p flow.Point) uint64 { return p.Bytes })
		charts = append(charts, chartOf("bytes", "Bytes per second", axis, bytes, size))
	}
	return charts
}

// minuteRows returns the minutes with traffic, the latest first.
func minuteRows(axis timeAxis, served []*servedSteps) (rows []minuteRow) {
	for step := chartSteps - 1; step >= 0; step-- {
		minute := axis.timeOf(step).Local().Format("15:04")
		if len(rows) == 0 || rows[len(rows)-1].Time != minute {
			rows = append(rows, minuteRow{minute, make([]flow.Point, len(served))})
		}
		for i, s := range served {
			rows[len(rows)-1].Cells[i].Add(s.points[step])
		}
	}

	return slices.DeleteFunc(rows, func(row minuteRow) bool {
		return !slices.ContainsFunc(row.Cells, func(p flow.Point) bool { return p.Attempts() > 0 })
	})
}

// addGaps says what the charts lack, so that an empty part is not taken for a quiet one. They
// lack the clients of a node before its agent started, of a node or cluster that does not
// respond, and of a cluster that is not queried, unless a queried one served them and its
// scope includes both namespaces.
func (c *serviceCharts) addGaps(m *mesh, axis timeAxis, g flow.Graph) {
	c.Gaps = m.describeMissing("Traffic from clients in %s is missing: %s.", g.Missing)

	if len(g.Restarted) > 0 {
		latestFirst := slices.SortedFunc(slices.Values(g.Restarted), func(a, b flow.NodeState) int {
			return b.Started.Compare(a.Started)
		})
		c.Incomplete = axis.x(latestFirst[0].Started)
		c.Gaps = append(c.Gaps, "The shaded time lacks the clients of agents that started later: "+describeStarts(latestFirst)+".")
	}

	lost := m.lostClusters()
	unqueried := slices.DeleteFunc(m.unqueried(), func(name string) bool { return lost[name] })
	if len(unqueried) > 0 {
		c.Gaps = append(c.Gaps, "Not queried: "+strings.Join(unqueried, ", ")+
			". Clients there count only if a queried cluster serves them.")
	}

	if g.Lost > 0 {
		c.Gaps = append(c.Gaps, "The nodes lost at least "+plural(g.Lost, "flow event")+", so the rates may be too low.")
	}
	if g.Omitted > 0 {
		c.Gaps = append(c.Gaps, "A node has reached its limit of series, so the rates may be too low.")
	}
}

// describeStarts names together the nodes whose agents started at about the same time.
func describeStarts(latestFirst []flow.NodeState) string {
	const maxGroups = 3

	var groups []string
	for rest := latestFirst; len(rest) > 0; {
		if len(groups) == maxGroups {
			groups = append(groups, plural(len(rest), "other")+" earlier")
			break
		}

		var names []string
		at := rest[0].Started
		for len(rest) > 0 && at.Sub(rest[0].Started) <= sameMoment {
			names = append(names, rest[0].Node)
			rest = rest[1:]
		}
		slices.Sort(names)
		groups = append(groups, some(names)+" at "+timeOfDay(at))
	}
	return strings.Join(groups, "; ")
}
