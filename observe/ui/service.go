package ui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/identity"
	"causeway/lb"
	"causeway/lb/outcome"
	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/observe/overview"
	"causeway/observe/ui/internal/servicemap"
)

const (
	serviceFlows = 15
	// maxBackends is per cluster. Those that are not ready come first.
	maxBackends = 20
	maxClients  = 30
)

type serviceView struct {
	Name, Namespace string
	// Import is the multi-cluster service that has the same name, if there is one.
	Import string
	// Unavailable is set if no cluster has reported the Service.
	Unavailable      string
	Global, L7       bool
	Problem, Command string
	Trouble          serviceTrouble
	Routes           []route
	Clusters         []serviceCluster
	Rates            rates
	Latency          percentiles
	Failures         []failureCount
	// Failing is set if the failures are a problem on the overview.
	Failing *problemCard
	// NoTraffic says why there are no rates, and Period what they cover.
	NoTraffic, Period string
	Clients           []edgeRow
	HiddenClients     int
	Flows             flowTable
	History           serviceCharts
}

// serviceCluster is one cluster's declaration and backends.
type serviceCluster struct {
	clusterTag
	Facts, Annotations facts
	Backends           []backendRow
	Ready, All, Hidden int
	Tone               tone
}

type backendRow struct {
	Pod, Address, Real, Node, State string
	Tone                            tone
}

// edgeRow is the traffic between two workloads.
type edgeRow struct {
	From, To endView
	Ports    string
	Services []string
	Rates    rates
	Flows    string
	// Failed links to the failed flows, if there are any.
	Failed string
	// Policies are those behind the latest denial.
	Policies []policyLink
}

func (s *server) servicePage(r *request) (*page, error) {
	if err := r.only("name"); err != nil {
		return nil, err
	}
	v := serviceView{Name: serviceName(r.query.Get("name"))}
	if v.Name == "" {
		return nil, errors.New("the parameter name is missing: want NAMESPACE/NAME")
	}
	if namespace, name, _ := strings.Cut(v.Name, "/"); namespace == "" || name == "" {
		return &page{redirect: link("/services", "q", v.Name)}, nil
	}
	sel, err := parseFilters(url.Values{"service": {v.Name}})
	if err != nil {
		return nil, err
	}
	sel.query.Exclude = append(sel.query.Exclude, itsImport(v.Name))
	v.Namespace, _, _ = strings.Cut(v.Name, "/")
	p := &page{template: "service", Title: v.Name, Section: "services", Every: time.Second, Data: &v}
	var graph, series result[flow.Graph]
	var events timeline
	var peers peerReports
	var loading sync.WaitGroup
	loading.Go(func() { graph = s.graph(r, time.Minute) })
	loading.Go(func() { v.Flows, p.Notices = s.flowTable(r, sel, serviceFlows) })
	loading.Go(func() { v.Latency = s.percentiles(r, v.Name) })
	stored := lb.StoredName(lb.ParseName(v.Name)).String()
	loading.Go(func() { series = s.serviceGraph(r, stored) })
	loading.Go(func() { events = s.timeline(r, stored, flow.MaxWindow, serviceEvents) })
	loading.Go(func() { peers = s.peerReports(r) })
	details := each(r.mesh.views, func(at view) result[api.ServiceSummary] {
		return detail(s, r, at, []string{"service", stored}, time.Second, func(ctx context.Context, c *api.Client) (api.ServiceSummary, error) {
			summary, err := fetchSummary(ctx, c.ForService(v.Name), stored)
			// The cache needs only the entries for importFor.
			derived := lb.DerivedName(lb.ParseName(stored)).String()
			summary.Global = slices.Clone(slices.DeleteFunc(summary.Global, func(g api.GlobalService) bool {
				return g.Name != stored && g.Name != derived
			}))
			return summary, err
		})
	})
	loading.Wait()

	r.mesh.peers = peers
	v.Trouble = r.mesh.troublesByService()[v.Name]
	v.describe(r.mesh, details)
	v.Import = importFor(v.Name, details)
	if v.Import != "" && (v.Clusters == nil || v.Import != v.Name+lb.ImportSuffix) {
		return &page{redirect: link("/service", "name", v.Import)}, nil
	}
	for _, res := range details {
		p.Notices = append(p.Notices, outdated(res, "the Service")...)
	}
	p.Notices = append(p.Notices, outdated(graph, "traffic")...)
	p.Notices = append(p.Notices, outdated(series, "the traffic over time")...)
	v.History = r.mesh.serviceCharts(series, events)
	v.NoTraffic = unavailable(graph, "traffic")
	if v.NoTraffic == "" {
		v.addTraffic(r.mesh, graph.value)
	}
	return p, nil
}

func (v *serviceView) describe(m *mesh, details []result[api.ServiceSummary]) {
	var reports []serviceReport
	byCluster := map[string]serviceCluster{}
	for i, res := range details {
		s := res.value.Detail
		reporter := m.views[i].cluster()
		if s == nil {
			v.Unavailable = cmp.Or(v.Unavailable, unavailable(res, "the Service"))
			continue
		}
		reports = append(reports, serviceReport{reporter, api.GlobalService{
			Serving: overview.ServedFrom(s), Problem: overview.Diagnose(s), Mismatch: s.Mismatch,
		}})
		v.L7 = v.L7 || len(s.Routes) > 0
		for _, d := range s.Declared {
			v.Global = v.Global || d.Global
			if _, known := byCluster[d.Cluster]; !known || d.Cluster == reporter {
				byCluster[d.Cluster] = m.serviceCluster(d, s.Backends)
			}
		}
	}
	if len(reports) == 0 {
		v.Unavailable = cmp.Or(v.Unavailable, "No queried cluster has this Service. Check its namespace and name.")
		return
	}
	row := m.serviceRow(reports)
	for _, r := range reports {
		if row.Problem == "" && r.Mismatch != nil {
			row.Problem = r.Mismatch.Message
			row.reporter = r.cluster
		}
	}
	v.Unavailable = ""
	v.Routes = row.Routes
	v.Problem, v.Command = row.Problem, m.command(row.reporter, "troubleshoot", "service/"+v.Name)
	for _, name := range slices.Sorted(maps.Keys(byCluster)) {
		v.Clusters = append(v.Clusters, byCluster[name])
	}
}

func (m *mesh) serviceCluster(d lb.Service, backends []api.Backend) serviceCluster {
	c := serviceCluster{clusterTag: m.tag(d.Cluster), Backends: backendRows(d.Cluster, backends)}
	var ips, ports []string
	for _, ip := range slices.Concat(d.ClusterIPs, d.ExternalIPs) {
		ips = append(ips, ip.String())
	}
	for _, p := range d.Ports {
		text := strings.TrimSpace(p.Name + " " + portOf(string(p.Protocol), p.Port))
		if p.TargetName != "" {
			text += " → " + p.TargetName
		} else if p.TargetPort != 0 {
			text += fmt.Sprint(" → ", p.TargetPort)
		}
		ports = append(ports, text)
	}
	c.Facts.add("IPs", cmp.Or(some(ips), "none"))
	c.Facts.add("Ports", strings.Join(ports, ", "))
	c.Facts.add("Selector", pairs(d.Selector))
	if _, derived := d.DerivedOf(); derived && !d.Shared {
		c.Facts.add("Exported", "no: this cluster only imports it")
	} else if d.Global && !d.Shared {
		c.Facts.add("Shared", "no: only this cluster's clients use these backends")
	}
	for _, key := range slices.Sorted(maps.Keys(d.Annotations)) {
		c.Annotations.add(key, clip(300, d.Annotations[key]))
	}
	for _, b := range c.Backends {
		if b.Tone == good {
			c.Ready++
		}
	}
	c.All = len(c.Backends)
	c.Hidden = max(0, len(c.Backends)-maxBackends)
	c.Tone = countTone(c.Ready, c.All)
	c.Backends = c.Backends[:c.All-c.Hidden]
	return c
}

// backendRows lists each backend once, whatever ports and IP families it has.
func backendRows(cluster string, backends []api.Backend) (rows []backendRow) {
	families := map[bool]map[netip.Addr]backendRow{false: {}, true: {}}
	for _, b := range backends {
		family := families[b.Address.Is6()]
		if b.Cluster != cluster || family[b.Address].Tone == good {
			continue
		}
		row := backendRow{Pod: b.Pod, Address: b.Address.String(), Node: b.Node, State: "ready", Tone: good}
		if b.Real.IsValid() {
			row.Real = b.Real.String()
		}
		switch {
		case b.Status.Error != "":
			row.State = "not applied: " + b.Status.Error
			row.Tone = bad
		case b.Standby && !b.NodeDown:
			row.State = "standby"
		case b.Terminating && !b.NodeDown:
			row.State = "terminating"
			row.Tone = warn
		case b.Quarantined && b.Drained && !b.NodeDown:
			row.State = "cluster drained"
			row.Tone = warn
		case b.Quarantined && b.NodeDown:
			row.State = "node unreachable"
			row.Tone = bad
		case b.Quarantined:
			row.State = "out of service"
			row.Tone = bad
		}
		family[b.Address] = row
	}
	family := families[len(families[true]) > len(families[false])]
	var ready []backendRow
	for _, address := range slices.SortedFunc(maps.Keys(family), netip.Addr.Compare) {
		if row := family[address]; row.Tone == good {
			ready = append(ready, row)
		} else {
			rows = append(rows, row)
		}
	}
	return append(rows, ready...)
}

func (v *serviceView) addTraffic(m *mesh, g flow.Graph) {
	edges := slices.DeleteFunc(slices.Clone(g.Edges), func(e flow.Edge) bool { return e.Service != v.Name })
	traffic := trafficOf(flow.Graph{Window: g.Window, Edges: edges})
	v.Rates, v.Period = traffic.rates(v.Name), period(g.Window)
	if d := traffic.service(v.Name); d != nil {
		v.Failures = failureCounts(d.Failures)
		if d.severity() > fewFailures {
			v.Failing = m.trafficProblem(d, g.Window)
		}
	}
	links := failedFirst(edges)
	v.HiddenClients = max(0, len(links)-maxClients)
	for _, l := range links[:len(links)-v.HiddenClients] {
		v.Clients = append(v.Clients, m.edgeRow(l, g.Window, "service", v.Name))
	}
}

// failedFirst merges the edges between the same workloads.
func failedFirst(edges []flow.Edge) []*servicemap.Link {
	links := servicemap.Links(edges, func(v flow.Vertex) flow.Vertex { return v })
	slices.SortStableFunc(links, func(a, b *servicemap.Link) int { return severity(b.Tally) - severity(a.Tally) })
	return links
}

func (m *mesh) edgeRow(l *servicemap.Link, window time.Duration, filters ...string) edgeRow {
	row := edgeRow{
		From: m.vertexView(l.From), To: m.vertexView(l.To), Services: l.Services[:min(len(l.Services), 3)],
		Rates: ratesOf(l.Tally, window), Flows: flowsBetween(l.From, l.To, filters...),
	}
	var ports []string
	for _, p := range l.Ports {
		ports = append(ports, portOf(p.Protocol, p.Number))
	}
	row.Ports = some(ports)
	switch {
	case l.Drops > 0 && l.Drops >= l.Failures.Total():
		row.Failed = flowsBetween(asRecorded(l.From), asRecorded(l.To), "verdict", string(flow.Dropped))
	case l.Failures.Total() > 0:
		row.Failed = flowsBetween(l.From, l.To, append(filters, "failure", string(outcome.AnyFailure))...)
	}
	return row
}

// asRecorded returns the vertex that connections' records have for a gateway.
func asRecorded(v flow.Vertex) flow.Vertex {
	if v.Kind != "" {
		return flow.Vertex{Cluster: v.Cluster, Workload: identity.Ingress.String()}
	}
	return v
}
