package ui

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"causeway/observe/api"
)

// maxServices is the length of the list on the Services page.
const maxServices = 200

// serviceTable is the input of the template "service-table".
type serviceTable struct {
	Clusters []clusterTag
	// Rows begins with the Services for which agents report a problem.
	// Those with failed traffic follow, and then those that have failed over.
	Rows          []serviceRow
	Total, Hidden int
	Unavailable   string
	Notices       []notice
	// global includes the hidden Services.
	global  map[string]bool
	traffic traffic
	// failing has all Services with a problem, also the hidden ones.
	failing []serviceRow
	// explained are the targets whose failures follow from a known cause.
	explained map[target]bool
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
	// Shares has a percentage for each of Servers, if there are several.
	Shares []string
	Reason string
	Tone   tone
}

func fetchSummary(ctx context.Context, c *api.Client, name string) (api.ServiceSummary, error) {
	summary, err := c.ServiceSummary(ctx, name)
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

// explained returns the report's problem. If that is a peer's doing and the peer is
// queried too, it uses the peer's more exact account.
func (r serviceReport) explained(all []serviceReport) string {
	if r.Mismatch == nil || r.Mismatch.Message != r.Problem {
		return r.Problem
	}
	for _, other := range all {
		switch m := other.Mismatch; {
		case m == nil || m.Failing || m.ID != r.Mismatch.ID:
		case m.ID == api.MismatchNotGlobal:
			return m.Message
		case m.ID == api.MismatchNotExported:
			return other.cluster + " reports that " + m.Message
		}
	}
	return r.Problem
}

func (m *mesh) serviceTable(
	summaries []result[api.ServiceSummary], traffic traffic, search string, limit int,
) serviceTable {
	search = serviceName(search)
	t := serviceTable{Unavailable: "No agent is responding.", global: map[string]bool{}, traffic: traffic}
	reports := map[string][]serviceReport{}
	for i, res := range summaries {
		if t.Unavailable != "" {
			t.Unavailable = unavailable(res, "Services")
		}
		if !m.stale {
			t.Notices = append(t.Notices, outdated(res, "Services")...)
		}
		for _, g := range res.value.Global {
			g.Name = g.ShownName()
			t.global[g.Name] = true
			if matches(g.Name, search) {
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
	diverted := func(r serviceReport) bool { return r.Serving != nil && r.Serving.Diverted() }
	var usual, moved []string
	for _, name := range healthy {
		if slices.ContainsFunc(reports[name], diverted) {
			moved = append(moved, name)
		} else {
			usual = append(usual, name)
		}
	}
	healthy = append(moved, usual...)
	traffic.sort(failing)
	traffic.sort(healthy)
	for _, c := range m.clusters {
		t.Clusters = append(t.Clusters, m.tag(c.Name))
	}
	for _, name := range append(failing, healthy...)[:min(limit, len(reports))] {
		row := m.serviceRow(reports[name])
		row.Rates = traffic.rates(name)
		t.Rows = append(t.Rows, row)
	}
	for _, name := range failing {
		t.failing = append(t.failing, m.serviceRow(reports[name]))
	}
	t.Total = len(reports)
	t.Hidden = len(reports) - len(t.Rows)
	return t
}

func (m *mesh) serviceRow(reports []serviceReport) serviceRow {
	row := serviceRow{Name: reports[0].Name, Routes: m.routes(reports)}
	for _, r := range reports {
		if row.Problem == "" {
			row.Problem = r.explained(reports)
			row.reporter = r.cluster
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
		if serving == nil {
			continue
		}
		next := route{Servers: m.tags(serving.Clusters), Reason: serving.Reason}
		if len(serving.Shares) > 1 {
			for _, server := range next.Servers {
				next.Shares = append(next.Shares, serving.Percent(server.Name))
			}
		}
		switch {
		case len(serving.Clusters) == 0:
			next.Tone = bad
		case serving.Diverted():
			next.Tone = warn
		}
		i := slices.IndexFunc(routes, func(o route) bool {
			return o.Reason == next.Reason && slices.Equal(o.Servers, next.Servers) && slices.Equal(o.Shares, next.Shares)
		})
		if i < 0 {
			i = len(routes)
			routes = append(routes, next)
		}
		routes[i].Clients = append(routes[i].Clients, m.tag(r.cluster))
	}
	if len(routes) == 1 && len(routes[0].Clients) == len(m.clusters) {
		routes[0].Clients = nil
	}
	return routes
}

// sort moves the Services with failures to the front, and keeps the order otherwise.
func (t traffic) sort(services []string) {
	severities := map[string]int{}
	for _, name := range services {
		severities[name] = t.service(name).severity()
	}
	slices.SortStableFunc(services, func(a, b string) int { return severities[b] - severities[a] })
}

type servicesView struct {
	Search, Period string
	Global         serviceTable
	// Failing and Others are the other Services with recent traffic.
	Failing, Others []serviceRow
	HiddenOthers    int
}

func (s *server) servicesPage(r *request) (*page, error) {
	if err := r.only("q"); err != nil {
		return nil, err
	}
	v := servicesView{Search: r.query.Get("q")}
	summaries := s.summaries(r)
	res := s.graph(r, time.Minute)
	traffic := trafficOf(res.value)
	v.Global = r.mesh.serviceTable(summaries, traffic, v.Search, maxServices)
	if res.loaded() {
		v.Period = period(traffic.window)
	}
	var others []string
	for key := range traffic.demands {
		if key.service != "" && !v.Global.global[key.service] && matches(key.service, serviceName(v.Search)) {
			others = append(others, key.service)
		}
	}
	slices.Sort(others)
	traffic.sort(others)
	v.HiddenOthers = max(0, len(others)-maxServices)
	for _, name := range others[:len(others)-v.HiddenOthers] {
		if row := (serviceRow{Name: name, Rates: traffic.rates(name)}); traffic.service(name).severity() > fewFailures {
			v.Failing = append(v.Failing, row)
		} else {
			v.Others = append(v.Others, row)
		}
	}
	return &page{
		template: "services", Title: "Services", Section: "services", Every: time.Second,
		Notices: graphNotices(res), Data: v,
	}, nil
}
