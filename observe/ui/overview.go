package ui

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/observe/api"
	"causeway/observe/flow"
)

const (
	// overviewEvery keeps the delay after an agent has noticed a failure below a second.
	overviewEvery    = 400 * time.Millisecond
	overviewServices = 12
	overviewDrops    = 6
	overviewEvents   = 6
	overviewHistory  = time.Hour
	// maxDrops is the number of the latest drops that are grouped.
	maxDrops = 300
)

type overviewView struct {
	Health   health
	Events   timeline
	Clusters []clusterCard
	Links    []linkRow
	Topology *topology
	// Unmeasured names the clusters whose links with each other no queried agent measures.
	Unmeasured string
	Services   serviceTable
	Drops      dropTable
}

func (s *server) overviewPage(r *request) (*page, error) {
	if err := r.only(); err != nil {
		return nil, err
	}
	// Only status may delay a refresh. The rest is shown by a later one.
	r.wait /= 4
	if r.refresh {
		r.wait = 0
	}
	var (
		v        overviewView
		graph    result[flow.Graph]
		gateways []result[api.GatewayList]
		peers    peerReports
		loading  sync.WaitGroup
	)
	loading.Go(func() { graph = s.graph(r, time.Minute) })
	loading.Go(func() { gateways = s.gatewayLists(r) })
	loading.Go(func() { v.Drops = s.drops(r, "", flow.Filter{Verdicts: []flow.Verdict{flow.Dropped}}, overviewDrops) })
	loading.Go(func() { v.Events = s.timeline(r, "", overviewHistory, overviewEvents) })
	loading.Go(func() { peers = s.peerReports(r) })
	summaries := s.summaries(r)
	loading.Wait()

	r.mesh.peers = peers
	v.Services = r.mesh.serviceTable(summaries, currentTraffic(graph), "", overviewServices)
	v.Services.uncheckedIn = r.mesh.withoutFlows(graph.value)
	if graph.err != nil {
		graph.value = flow.Graph{}
	}
	v.Clusters, v.Links = r.mesh.clusterCards(), r.mesh.linkRows(graph.value)
	v.Topology = topologyOf(v.Clusters, slices.Concat(r.mesh.unmeasuredLinks(v.Links), v.Links))
	if unqueried := r.mesh.unqueried(); len(unqueried) > 1 {
		v.Unmeasured = some(unqueried)
	}
	v.Health = r.mesh.health(v.Clusters, v.Services, r.mesh.gatewayProblems(gateways)...)
	return &page{
		template: "overview", Title: "Overview", Section: "overview", Every: overviewEvery, Data: v,
		explained: v.Health.silent,
	}, nil
}

// withoutFlows names the queried clusters, and their nodes, whose traffic a graph lacks.
func (m *mesh) withoutFlows(g flow.Graph) (names []string) {
	for _, n := range g.Missing {
		if m.viewOf(clusterOf(n.Node)) != nil {
			names = append(names, strings.TrimSuffix(n.Node, "/"))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// dropTable is the input of the template "drop-table".
type dropTable struct {
	Rows        []dropRow
	Unavailable string
	Notices     []notice
	Hidden      int
	// Limited is set if the counts cover only the latest drops.
	Limited bool
	// Reach says how far back the table goes.
	Reach string
}

// dropRow groups the drops between two workloads that have the same cause.
type dropRow struct {
	ID       string
	From, To endView
	Port     string
	Reason   string
	Policies []policyLink
	Count    int
	Last     time.Time
	Flows    string
	latest   *flow.Record
}

// dropList holds the latest drops, oldest first.
type dropList struct {
	list []*flow.Record
	// limited is set if older ones were left out.
	limited bool
	query   flow.Query
	completeness
}

func (s *server) dropRecords(r *request, key string, filters ...flow.Filter) result[dropList] {
	all := observers(r.mesh.views)
	return loadFlows(s, r, "drops "+key, func(ctx context.Context) (d dropList, err error) {
		q := flow.Query{Scope: flow.Mesh, Include: filters, Last: maxDrops, Since: time.Now().Add(-flow.MaxWindow)}
		err = all.Observe(ctx, q, func(item flow.Item) error {
			d.add(item)
			if item.Record != nil {
				d.list = append(d.list, item.Record)
			}
			return nil
		})
		d.query = q
		d.limited = len(d.list) == maxDrops
		if d.limited {
			d.query.Since = d.list[0].Time
		}
		return d, err
	})
}

func (s *server) drops(r *request, key string, f flow.Filter, limit int) dropTable {
	return r.mesh.dropTable(s.dropRecords(r, key, f), limit)
}

// dropTable keeps the most recent groups, in an order that does not change with
// each drop: a link must not move while the user reaches for it.
func (m *mesh) dropTable(res result[dropList], limit int) dropTable {
	t := dropTable{Unavailable: unavailable(res, "drops"), Limited: res.value.limited}
	if t.Unavailable != "" {
		return t
	}
	t.Notices = append(outdated(res, "drops"), res.value.notices()...)
	t.Reach = res.value.reach(res.value.query)
	groups := map[string]*dropRow{}
	for _, rec := range res.value.list {
		row := m.dropRow(rec)
		if groups[row.ID] != nil {
			row.Count += groups[row.ID].Count
		}
		groups[row.ID] = row
	}
	for _, row := range slices.SortedFunc(maps.Values(groups), func(a, b *dropRow) int { return cmp.Or(b.Last.Compare(a.Last), cmp.Compare(a.ID, b.ID)) }) {
		if len(t.Rows) < limit {
			t.Rows = append(t.Rows, *row)
		}
	}
	t.Hidden = len(groups) - len(t.Rows)
	slices.SortFunc(t.Rows, func(a, b dropRow) int { return cmp.Or(strings.Compare(a.Flows, b.Flows), cmp.Compare(a.ID, b.ID)) })
	return t
}

func (m *mesh) dropRow(r *flow.Record) *dropRow {
	from := r.Source.Vertex()
	to := r.Destination.Vertex()
	to.Host = r.Destination.Host()
	row := &dropRow{
		From: m.vertexView(from), To: m.vertexView(to), Port: portOf(r.Protocol, r.Destination.Port), Reason: r.Reason,
		Count: 1, Last: r.Time, Flows: flowsBetween(from, to, "verdict", string(r.Verdict)), latest: r,
	}
	row.To.Role = m.endView(r.Destination).Role
	if r.Kind != flow.KindDrop {
		verb := "denied"
		if r.Verdict == flow.Audited {
			verb = "audited"
		}
		row.Reason, row.Policies = fmt.Sprintf("%s at %s", verb, cmp.Or(string(r.Direction), "the proxy")), policyLinks(r)
	}
	row.ID = elementID(from, to, row.Port, row.Reason, r.Policies)
	return row
}
