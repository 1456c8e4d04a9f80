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

	"causeway/agent/api"
	"causeway/agent/overview"
	"causeway/flow"
	"causeway/lb"
	"causeway/ui/internal/servicemap"
)

const (
	serviceFlows = 15
	// maxBackends is per cluster. Those that are not ready come first.
	maxBackends = 20
	maxClients  = 30
)

type serviceView struct {
	Name, Namespace string
	// Unavailable is set if no cluster has reported the Service.
	Unavailable      string
	Global, L7       bool
	Problem, Command string
	Routes           []route
	Clusters         []serviceCluster
	Rates            rates
	NoTraffic        string
	Clients          []edgeRow
	HiddenClients    int
	Flows            flowTable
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
	Address, Real, Node, State string
	Tone                       tone
}

// edgeRow is the traffic between two workloads.
type edgeRow struct {
	From, To endView
	Ports    string
	Services []string
	Rates    rates
	Flows    string
	// Denied links to the dropped flows, if there are any.
	Denied string
	// Policies are those behind the latest denial.
	Policies []policyLink
}

func (s *server) servicePage(r *request) (*page, error) {
	if err := r.only("name"); err != nil {
		return nil, err
	}
	v := serviceView{Name: r.query.Get("name")}
	if v.Name == "" {
		return nil, errors.New("the parameter name is missing: want NAMESPACE/NAME")
	}
	sel, err := parseFilters(url.Values{"service": {v.Name}})
	if err != nil {
		return nil, err
	}
	v.Namespace, _, _ = strings.Cut(v.Name, "/")
	p := &page{template: "service", Title: v.Name, Section: "services", Every: time.Second, Data: &v}
	var graph result[flow.Graph]
	var loading sync.WaitGroup
	loading.Go(func() { graph = s.graph(r, time.Minute) })
	loading.Go(func() { v.Flows, p.Notices = s.flowTable(r, sel, serviceFlows) })
	details := each(r.mesh.views, func(at view) result[*api.Service] {
		return detail(s, r, at, []string{"service", v.Name}, time.Second, func(ctx context.Context, c *api.Client) (*api.Service, error) {
			summary, err := fetchSummary(ctx, c, v.Name)
			return summary.Detail, err
		})
	})
	loading.Wait()
	v.describe(r.mesh, details)
	for _, res := range details {
		p.Notices = append(p.Notices, outdated(res, "the Service")...)
	}
	p.Notices = append(p.Notices, outdated(graph, "traffic")...)
	if v.NoTraffic = unavailable(graph, "traffic"); v.NoTraffic == "" {
		v.addTraffic(r.mesh, graph.value)
	}
	return p, nil
}

func (v *serviceView) describe(m *mesh, details []result[*api.Service]) {
	var reports []serviceReport
	byCluster := map[string]serviceCluster{}
	for i, res := range details {
		s, reporter := res.value, m.views[i].cluster()
		if s == nil {
			v.Unavailable = cmp.Or(v.Unavailable, unavailable(res, "the Service"))
			continue
		}
		reports = append(reports, serviceReport{reporter, api.GlobalService{Serving: overview.ServedFrom(s)}})
		if v.Problem == "" {
			v.Problem, v.Command = overview.Diagnose(s), m.command(reporter, "troubleshoot", "service/"+v.Name)
		}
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
	v.Unavailable, v.Routes = "", m.routes(reports)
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
		if p.TargetPort != 0 {
			text += fmt.Sprint(" → ", p.TargetPort)
		}
		ports = append(ports, text)
	}
	c.Facts.add("IPs", cmp.Or(some(ips), "none"))
	c.Facts.add("Ports", strings.Join(ports, ", "))
	c.Facts.add("Selector", pairs(d.Selector))
	if d.Global && !d.Shared {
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
	c.All, c.Hidden = len(c.Backends), max(0, len(c.Backends)-maxBackends)
	c.Tone, c.Backends = countTone(c.Ready, c.All), c.Backends[:c.All-c.Hidden]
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
		row := backendRow{Address: b.Address.String(), Node: b.Node, State: "ready", Tone: good}
		if b.Real.IsValid() {
			row.Real = b.Real.String()
		}
		switch {
		case b.Status.Error != "":
			row.State, row.Tone = "not applied: "+b.Status.Error, bad
		case b.Terminating && !b.NodeDown:
			row.State, row.Tone = "terminating", warn
		case b.Quarantined && b.Drained && !b.NodeDown:
			row.State, row.Tone = "cluster drained", warn
		case b.Quarantined:
			row.State, row.Tone = "quarantined", bad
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
	v.Rates = ratesOf(trafficByService(g)[v.Name], g.Window)
	links := servicemap.Links(edges, func(v flow.Vertex) flow.Vertex { return v })
	v.HiddenClients = max(0, len(links)-maxClients)
	for _, l := range links[:len(links)-v.HiddenClients] {
		v.Clients = append(v.Clients, m.edgeRow(l, g.Window, "service", v.Name))
	}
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
	if row.Ports = some(ports); l.Drops > 0 {
		row.Denied = flowsBetween(l.From, l.To, "verdict", "dropped")
	}
	return row
}
