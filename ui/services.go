package ui

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/agent/api"
	"causeway/agent/overview"
	"causeway/flow"
	"causeway/ui/internal/servicemap"
)

// maxServices is the length of the list on the Services page.
const maxServices = 200

// serviceTable is the input of the template "service-table".
type serviceTable struct {
	Clusters []clusterTag
	// Rows has the Services with problems first.
	Rows                   []serviceRow
	Total, Failing, Hidden int
	Unavailable            string
	Notices                []notice
}

type serviceRow struct {
	Name, Problem string
	Cells         []backendCell // by cluster
	Routes        []route
	Rates         rates
	reporter      string // the cluster that reports Problem
}

type backendCell struct {
	Declared   bool
	Ready, All int
	Tone       tone
}

// route says where the clients of some clusters are served from.
type route struct {
	// Clients is empty if all queried clusters agree.
	Clients, Servers []clusterTag
	Reason           string
	Tone             tone
}

// fetchSummary falls back to the full list for an agent without summaries.
func fetchSummary(ctx context.Context, c *api.Client, name string) (api.ServiceSummary, error) {
	summary, err := c.ServiceSummary(ctx, name)
	if errors.Is(err, api.ErrNotFound) {
		var all []api.Service
		all, err = c.Services(ctx)
		summary = overview.Summarize(all, name)
	}
	return *cmp.Or(summary, &api.ServiceSummary{}), err
}

func (s *server) summaries(r *request) []result[api.ServiceSummary] {
	return each(r.mesh.views, func(v view) result[api.ServiceSummary] {
		return load(r.ctx, s.status, v.key("services"), freshness{v.source.limit(750 * time.Millisecond), r.wait},
			func(ctx context.Context) (api.ServiceSummary, error) { return fetchSummary(ctx, v.agent.API, "") })
	})
}

// serviceReport is one cluster's view of a global Service.
type serviceReport struct {
	cluster string
	api.GlobalService
}

func (s *server) serviceTable(r *request, search string, limit int) (t serviceTable) {
	m, reports := r.mesh, map[string][]serviceReport{}
	t.Unavailable = "No agent is responding."
	for i, res := range s.summaries(r) {
		if t.Unavailable != "" {
			t.Unavailable = unavailable(res, "Services")
		}
		if !m.stale {
			t.Notices = append(t.Notices, outdated(res, "Services")...)
		}
		for _, g := range res.value.Global {
			if strings.Contains(strings.ToLower(g.Name), strings.ToLower(search)) {
				reports[g.Name] = append(reports[g.Name], serviceReport{m.views[i].cluster(), g})
			}
		}
	}
	var failing, healthy []string
	for _, name := range slices.Sorted(maps.Keys(reports)) {
		if slices.ContainsFunc(reports[name], func(r serviceReport) bool { return r.Problem != "" }) {
			failing = append(failing, name)
		} else {
			healthy = append(healthy, name)
		}
	}
	for _, c := range m.clusters {
		t.Clusters = append(t.Clusters, m.tag(c.Name))
	}
	for _, name := range append(failing, healthy...)[:min(limit, len(reports))] {
		t.Rows = append(t.Rows, m.serviceRow(reports[name]))
	}
	t.Total, t.Failing, t.Hidden = len(reports), len(failing), len(reports)-len(t.Rows)
	return t
}

func (m *mesh) serviceRow(reports []serviceReport) serviceRow {
	row := serviceRow{Name: reports[0].Name, Routes: m.routes(reports)}
	for _, r := range reports {
		if row.Problem == "" {
			row.Problem, row.reporter = r.Problem, r.cluster
		}
	}
	for _, c := range m.clusters {
		// Only its own cluster knows the backends of a Service that is not shared.
		var cell backendCell
		for _, r := range reports {
			if n, ok := r.Clusters[c.Name]; ok && (!cell.Declared || r.cluster == c.Name) {
				cell = backendCell{true, n.Serving, n.All, countTone(n.Serving, n.All)}
			}
		}
		row.Cells = append(row.Cells, cell)
	}
	return row
}

func countTone(ready, all int) tone {
	switch {
	case all == 0:
		return idle
	case ready == 0:
		return bad
	case ready < all:
		return warn
	}
	return good
}

// routes groups the client clusters that are served alike.
func (m *mesh) routes(reports []serviceReport) (routes []route) {
	for _, r := range reports {
		serving := r.Serving
		if serving == nil { // An older agent does not say what affinity does.
			continue
		}
		next := route{Servers: m.tags(serving.Clusters), Reason: serving.Reason}
		switch {
		case len(serving.Clusters) == 0:
			next.Tone = bad
		case strings.HasPrefix(serving.Reason, "fail"):
			next.Tone = warn
		}
		i := slices.IndexFunc(routes, func(o route) bool { return o.Reason == next.Reason && slices.Equal(o.Servers, next.Servers) })
		if i < 0 {
			i, routes = len(routes), append(routes, next)
		}
		routes[i].Clients = append(routes[i].Clients, m.tag(r.cluster))
	}
	if len(routes) == 1 && len(routes[0].Clients) == len(m.clusters) {
		routes[0].Clients = nil
	}
	return routes
}

func trafficByService(g flow.Graph) map[string]flow.Tally {
	all := map[string]flow.Tally{}
	for _, e := range g.Edges {
		if e.Service != "" {
			all[e.Service] = servicemap.Sum(all[e.Service], e.Tally)
		}
	}
	return all
}

func (t *serviceTable) addTraffic(g flow.Graph) {
	traffic := trafficByService(g)
	for i, row := range t.Rows {
		t.Rows[i].Rates = ratesOf(traffic[row.Name], g.Window)
	}
}

type servicesView struct {
	Search string
	Global serviceTable
	// Others are the other Services with recent traffic.
	Others []serviceRow
}

func (s *server) servicesPage(r *request) (*page, error) {
	if err := r.only("q"); err != nil {
		return nil, err
	}
	v := servicesView{Search: r.query.Get("q")}
	v.Global = s.serviceTable(r, v.Search, maxServices)
	res := s.graph(r, time.Minute)
	g := res.value
	v.Global.addTraffic(g)
	traffic := trafficByService(g)
	for _, name := range slices.Sorted(maps.Keys(traffic)) {
		global := slices.ContainsFunc(v.Global.Rows, func(row serviceRow) bool { return row.Name == name })
		if !global && v.Global.Hidden == 0 && len(v.Others) < maxServices && strings.Contains(strings.ToLower(name), strings.ToLower(v.Search)) {
			v.Others = append(v.Others, serviceRow{Name: name, Rates: ratesOf(traffic[name], g.Window)})
		}
	}
	notices := append(outdated(res, "traffic"), completeness{nodes: g.Missing}.notices()...)
	return &page{template: "services", Title: "Services", Section: "services", Every: time.Second, Notices: notices, Data: v}, nil
}
