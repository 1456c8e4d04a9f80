package ui

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/observe/api"
	"causeway/observe/flow"
)

const (
	// maxServices is the length of a list on the Services page.
	maxServices = 200
	// namesAge is how often the names of all Services are read.
	namesAge = 5 * time.Second
)

// serviceTable is the input of the template "service-table".
type serviceTable struct {
	Clusters []clusterTag
	// Rows begins with the Services for which agents report a problem.
	// Those with failed traffic follow, and then those that are down elsewhere or have failed over.
	Rows          []serviceRow
	Total, Hidden int
	Unavailable   string
	Search        string
	Notices       []notice
	// global includes the hidden Services.
	global  map[string]bool
	traffic traffic
	// uncheckedIn names the clusters and nodes that traffic lacks.
	uncheckedIn []string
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
	Trouble       serviceTrouble
	reporter      string // the cluster that reports Problem
}

// serviceTrouble says that a Service is down or has failed over. It is empty otherwise.
type serviceTrouble struct {
	State, Detail string
	Tone          tone
}

// troublesByService returns the worst that any cluster reports of each Service.
func (m *mesh) troublesByService() map[string]serviceTrouble {
	states := map[api.EventKind]string{api.EventServiceDown: "down", api.EventFailover: "failed over"}
	all := map[string]serviceTrouble{}
	for _, e := range sortTroubled(append(m.troubledServices(), m.peers.omitted...)) {
		t, known := all[e.Subject()]
		if !known {
			t = serviceTrouble{State: cmp.Or(states[e.Kind], string(e.Kind)), Tone: eventTone(e)}
		}
		t.Detail = strings.TrimSpace(t.Detail + "\nFor clients in " + e.Cluster + ", " + e.Describe() + ".")
		all[e.Subject()] = t
	}
	return all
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
	t := serviceTable{Unavailable: "No agent is responding.", Search: search, global: map[string]bool{}, traffic: traffic}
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
	troubles := m.troublesByService()
	var down, failedOver, moved, usual []string
	for _, name := range healthy {
		switch {
		case troubles[name].Tone == bad:
			down = append(down, name)
		case troubles[name].Tone == warn:
			failedOver = append(failedOver, name)
		case slices.ContainsFunc(reports[name], diverted):
			moved = append(moved, name)
		default:
			usual = append(usual, name)
		}
	}
	healthy = slices.Concat(down, failedOver, moved, usual)
	traffic.sort(failing)
	traffic.sort(healthy)
	for _, c := range m.clusters {
		t.Clusters = append(t.Clusters, m.tag(c.Name))
	}
	for _, name := range append(failing, healthy...)[:min(limit, len(reports))] {
		row := m.serviceRow(reports[name])
		row.Rates = traffic.rates(name)
		row.Trouble = troubles[name]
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
	// Failing and Others are the Services that are not global.
	Failing, Others []serviceRow
	HiddenOthers    int
	// Incomplete says why Others may lack Services without traffic.
	Incomplete string
}

// Unmatched reports whether a search has found nothing.
func (v servicesView) Unmatched() bool {
	return v.Search != "" && v.Global.Unavailable == "" && v.Global.Total+len(v.Failing)+len(v.Others) == 0
}

func (s *server) servicesPage(r *request) (*page, error) {
	if err := r.only("q"); err != nil {
		return nil, err
	}
	var (
		v       = servicesView{Search: r.query.Get("q")}
		graph   result[flow.Graph]
		peers   peerReports
		names   []string
		loading sync.WaitGroup
	)
	loading.Go(func() { graph = s.graph(r, time.Minute) })
	loading.Go(func() { peers = s.peerReports(r) })
	loading.Go(func() { names, v.Incomplete = s.otherServices(r) })
	summaries := s.summaries(r)
	loading.Wait()

	r.mesh.peers = peers
	traffic := trafficOf(graph.value)
	v.Global = r.mesh.serviceTable(summaries, traffic, v.Search, maxServices)
	if graph.loaded() {
		v.Period = period(traffic.window)
	}
	v.addOthers(names, traffic)
	return &page{
		template: "services", Title: "Services", Section: "services", Every: time.Second,
		Notices: graphNotices(graph), Data: v,
	}, nil
}

// otherServices returns the names of the queried clusters' Services that are not global, and
// why some may be missing.
func (s *server) otherServices(r *request) (names []string, incomplete string) {
	results := each(r.mesh.views, func(v view) result[[]string] {
		return detail(s, r, v, []string{"service names"}, namesAge, func(ctx context.Context, c *api.Client) ([]string, error) {
			summary, err := c.ServiceNames(ctx)
			if err != nil {
				return nil, err
			}
			return summary.Others, checkNamesOf06(summary)
		})
	})

	for i, res := range results {
		names = append(names, res.value...)
		incomplete = cmp.Or(incomplete, unavailable(res, "the idle Services of "+r.mesh.views[i].cluster()))
	}
	return names, incomplete
}

// addOthers lists the Services that are not global: the failing ones, then those with traffic,
// then the idle ones.
func (v *servicesView) addOthers(declared []string, traffic traffic) {
	var busy []string
	for key := range traffic.demands {
		if key.service != "" {
			busy = append(busy, key.service)
		}
	}
	slices.Sort(busy)
	traffic.sort(busy)

	unused := slices.DeleteFunc(declared, func(name string) bool { return traffic.service(name) != nil })
	slices.Sort(unused)

	names := slices.DeleteFunc(append(busy, slices.Compact(unused)...), func(name string) bool {
		return v.Global.global[name] || !matches(name, v.Global.Search)
	})
	v.HiddenOthers = max(0, len(names)-maxServices)
	for _, name := range names[:len(names)-v.HiddenOthers] {
		if row := (serviceRow{Name: name, Rates: traffic.rates(name)}); traffic.service(name).severity() > fewFailures {
			v.Failing = append(v.Failing, row)
		} else {
			v.Others = append(v.Others, row)
		}
	}
}
