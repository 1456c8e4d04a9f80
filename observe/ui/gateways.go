package ui

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/internal/problem"
	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/observe/ui/internal/redact"
	"causeway/observe/ui/internal/servicemap"
)

const (
	// gatewaysAge is long because the list may read etcd.
	gatewaysAge = 5 * time.Second
	maxGateways = 30
	// maxRoutes is per gateway, and maxCertificates per listener.
	maxRoutes       = 100
	maxCertificates = 5
)

type gatewaysView struct {
	Search, Period string
	Unavailable    string
	// Gateways has those with problems first.
	Gateways      []gatewayCard
	Hidden        int
	ServiceRoutes routeTable
	// Restricted is set if the user does not see all gateways.
	Restricted bool
}

type gatewayCard struct {
	api.ObjectRef
	ID        string
	Cluster   clusterTag
	Addresses string
	Rates     rates
	Map       string
	Listeners []listenerRow
	Routes    routeTable
	severity  int
}

type listenerRow struct {
	api.GatewayListener
	// Expiries has the earliest first.
	Expiries []certificateRow
	Hidden   int
}

type certificateRow struct {
	Secret, Names, State, Until string
	Tone                        tone
}

// routeTable is the input of the template "route-table".
type routeTable struct {
	// Parents is the heading for what the routes are attached to.
	Parents string
	// Rows has the routes with problems first.
	Rows   []routeRow
	Hidden int
}

// routeRow is a route or, without a name, the requests that matched none.
type routeRow struct {
	api.ObjectRef
	ID             string
	Cluster        clusterTag
	Hosts, Parents string
	Backends       []routeBackend
	Problems       []string
	Rates          rates
	Failures       []failureCount
	Flows          string
	severity       int
}

type routeBackend struct {
	Name, Link, State string
	Tone              tone
}

func (s *server) gatewayLists(r *request) []result[api.GatewayList] {
	return each(r.mesh.views, func(v view) result[api.GatewayList] {
		return detail(s, r, v, []string{"gateways"}, gatewaysAge, func(ctx context.Context, c *api.Client) (api.GatewayList, error) {
			list, err := c.Gateways(ctx)
			v.showInGateways(ctx, &list)
			return list, err
		})
	})
}

func (s *server) gatewaysPage(r *request) (*page, error) {
	if err := r.only("q"); err != nil {
		return nil, err
	}
	var graph result[flow.Graph]
	var loading sync.WaitGroup
	loading.Go(func() { graph = s.graph(r, time.Minute) })
	lists := s.gatewayLists(r)
	loading.Wait()

	v := &gatewaysView{Search: r.query.Get("q"), Unavailable: "No agent is responding.", Restricted: r.restricted()}
	p := &page{template: "gateways", Title: "Gateways", Section: "gateways", Every: 2 * time.Second, Data: v}
	p.Notices = graphNotices(graph)
	if graph.loaded() {
		v.Period = period(graph.value.Window)
	}
	v.ServiceRoutes.Parents = "Service"
	tallies := tallyRoutes(graph.value)
	for i, res := range lists {
		if v.Unavailable != "" {
			v.Unavailable = unavailable(res, "gateways")
		}
		b := gatewayBuilder{
			cluster: r.mesh.tag(r.mesh.views[i].cluster()), search: v.Search, window: graph.value.Window,
			tallies: tallies, routes: map[api.ObjectRef]api.GatewayRoute{},
		}
		for _, route := range res.value.Routes {
			b.routes[route.ObjectRef] = route
		}
		for _, g := range res.value.Gateways {
			if card, ok := b.card(g); ok {
				v.Gateways = append(v.Gateways, card)
			}
		}
		v.ServiceRoutes.Rows = append(v.ServiceRoutes.Rows, b.serviceRoutes(res.value.ServiceRoutes)...)
		p.Notices = append(p.Notices, gatewayNotices(b.cluster.Name, res)...)
	}
	slices.SortStableFunc(v.Gateways, func(a, b gatewayCard) int { return b.severity - a.severity })
	v.Hidden = max(0, len(v.Gateways)-maxGateways)
	v.Gateways = v.Gateways[:len(v.Gateways)-v.Hidden]
	v.ServiceRoutes.trim()
	return p, nil
}

func gatewayNotices(cluster string, res result[api.GatewayList]) []notice {
	all := outdated(res, "gateways")
	if res.err != nil && !res.loaded() {
		all = append(all, notice{warn, "Cannot load the gateways of " + cluster + ".", res.err.Error()})
	}
	if why := res.value.Incomplete; why != "" {
		all = append(all, notice{warn, "The gateways of " + cluster + " may be incomplete.", why})
	}
	for _, o := range res.value.Problems[:min(len(res.value.Problems), maxMessages)] {
		all = append(all, notice{warn, objectName(o.ObjectRef) + " in " + cluster + ":",
			strings.Join(o.Problems, "; ")})
	}
	return all
}

func objectName(ref api.ObjectRef) string { return strings.Replace(ref.String(), "/", " ", 1) }

// routeKey is a route at a gateway. For a Service's route, gateway has only the
// cluster. An empty route stands for the requests that matched none.
type routeKey struct {
	gateway flow.Vertex
	route   string
}

// tallyRoutes counts each request once, on its way into the gateway.
func tallyRoutes(g flow.Graph) map[routeKey]flow.Tally {
	all := map[routeKey]flow.Tally{}
	for _, e := range g.Edges {
		key := routeKey{e.Gateway, e.Route}
		switch viaGateway := e.Gateway != (flow.Vertex{}); {
		case viaGateway && e.To == e.Gateway:
		case !viaGateway && e.Route != "":
			key.gateway.Cluster = e.From.Cluster
		default:
			continue
		}
		all[key] = servicemap.Sum(all[key], e.Tally)
	}
	return all
}

// gatewayBuilder describes the gateways of one cluster.
type gatewayBuilder struct {
	cluster clusterTag
	search  string
	window  time.Duration
	tallies map[routeKey]flow.Tally
	routes  map[api.ObjectRef]api.GatewayRoute
}

// card returns false if neither the gateway nor one of its routes matches the search.
func (b gatewayBuilder) card(g api.Gateway) (gatewayCard, bool) {
	vertex := flow.Vertex{Cluster: b.cluster.Name, Kind: g.Kind, Namespace: g.Namespace, Workload: g.Name}
	c := gatewayCard{
		ObjectRef: g.ObjectRef, ID: elementID(vertex), Cluster: b.cluster, Addresses: addressesOf(g),
		Map: link("/map", "select", vertexID(vertex)), Routes: routeTable{Parents: "Listeners"},
	}
	var attached []api.ObjectRef
	listeners := map[api.ObjectRef][]string{}
	for _, l := range g.Listeners {
		row := listenerRowOf(l, time.Now())
		c.Listeners = append(c.Listeners, row)
		if len(row.Expiries) > 0 && row.Expiries[0].Tone == bad {
			c.severity = manyFailures
		}
		for _, ref := range l.Routes {
			if listeners[ref] == nil {
				attached = append(attached, ref)
			}
			listeners[ref] = append(listeners[ref], l.Name)
		}
	}
	whole := matches(g.String(), b.search)
	unrouted := b.tallies[routeKey{gateway: vertex}]
	total := unrouted
	for _, ref := range attached {
		t := b.tallies[routeKey{vertex, ref.String()}]
		total.Add(t)
		if whole || b.matchesRoute(ref) {
			row := b.routeRow(ref, some(listeners[ref]), t)
			row.ID = elementID(vertex, ref)
			c.Routes.Rows = append(c.Routes.Rows, row)
			c.severity = max(c.severity, row.severity)
		}
	}
	if whole && unrouted != (flow.Tally{}) {
		c.Routes.Rows = append(c.Routes.Rows, routeRow{
			ID: elementID(vertex, "unrouted"), Rates: ratesOf(unrouted, b.window),
			Failures: failureCounts(unrouted.Failures),
			Flows:    link("/flows", append(vertexFilters("", vertex), "to-workload", "ingress")...),
		})
	}
	c.Rates = ratesOf(total, b.window)
	c.Routes.trim()
	return c, whole || len(c.Routes.Rows) > 0
}

func (b gatewayBuilder) matchesRoute(ref api.ObjectRef) bool {
	return matches(ref.String()+" "+strings.Join(b.routes[ref].Hostnames, " "), b.search)
}

func addressesOf(g api.Gateway) string {
	if g.Name == redact.Others {
		return "" // They are hidden.
	}
	var all []string
	for _, ip := range g.Addresses {
		all = append(all, ip.String())
	}
	if g.OnNodes {
		all = append(all, "the nodes' addresses")
	}
	return cmp.Or(some(all), "no external address")
}

func (b gatewayBuilder) serviceRoutes(attachments []api.ServiceRoute) (rows []routeRow) {
	var refs []api.ObjectRef
	parents := map[api.ObjectRef][]string{}
	for _, a := range attachments {
		if parents[a.Route] == nil {
			refs = append(refs, a.Route)
		}
		parents[a.Route] = append(parents[a.Route], a.Service)
	}
	for _, ref := range refs {
		if b.matchesRoute(ref) {
			key := routeKey{flow.Vertex{Cluster: b.cluster.Name}, ref.String()}
			row := b.routeRow(ref, some(parents[ref]), b.tallies[key])
			row.ID = elementID(b.cluster.Name, ref)
			row.Cluster = b.cluster
			rows = append(rows, row)
		}
	}
	return rows
}

func (b gatewayBuilder) routeRow(ref api.ObjectRef, parents string, t flow.Tally) routeRow {
	route, known := b.routes[ref]
	row := routeRow{
		ObjectRef: ref, Hosts: some(route.Hostnames), Parents: parents, Problems: route.Problems,
		Rates: ratesOf(t, b.window), Failures: failureCounts(t.Failures), severity: severity(t),
		Flows: link("/flows", "route", ref.String(), "node", b.cluster.Name+"/"),
	}
	if known && row.Hosts == "" {
		row.Hosts = "any"
	}
	if len(route.Problems) > 0 {
		row.severity = manyFailures
	}
	for _, backend := range route.Backends {
		service, _, _ := strings.Cut(backend.Service, ":")
		shown := routeBackend{
			Name: backend.Service, Link: link("/service", "name", service),
			State: fmt.Sprint(backend.Ready, " ready"), Tone: good,
		}
		if backend.External != "" {
			shown.Link = ""
			shown.State = "external: " + backend.External
			shown.Tone = ""
		} else if backend.Ready == 0 {
			shown.Tone = bad
			row.severity = manyFailures
		}
		if backend.Invalid != "" {
			shown.Link = ""
			shown.State = "invalid"
			row.Problems = append(slices.Clip(row.Problems), backend.Invalid)
		}
		row.Backends = append(row.Backends, shown)
	}
	return row
}

func (t *routeTable) trim() {
	slices.SortStableFunc(t.Rows, func(a, b routeRow) int { return b.severity - a.severity })
	t.Hidden = max(0, len(t.Rows)-maxRoutes)
	t.Rows = t.Rows[:len(t.Rows)-t.Hidden]
}

func listenerRowOf(l api.GatewayListener, now time.Time) listenerRow {
	row := listenerRow{GatewayListener: l, Hidden: max(0, len(l.Certificates)-maxCertificates)}
	byExpiry := func(a, b api.GatewayCertificate) int { return a.NotAfter.Compare(b.NotAfter) }
	for _, c := range slices.SortedStableFunc(slices.Values(l.Certificates), byExpiry) {
		row.Expiries = append(row.Expiries, certificateRowOf(c, now))
	}
	rank := map[tone]int{bad: 0, warn: 1, good: 2}
	slices.SortStableFunc(row.Expiries, func(a, b certificateRow) int { return rank[a.Tone] - rank[b.Tone] })
	row.Expiries = row.Expiries[:len(row.Expiries)-row.Hidden]
	return row
}

func certificateRowOf(c api.GatewayCertificate, now time.Time) certificateRow {
	row := certificateRow{Secret: c.Namespace + "/" + c.Name, Names: some(c.DNSNames), Tone: good}
	if c.NotAfter.IsZero() {
		row.State = "not loaded"
		row.Tone = warn
		return row
	}
	left := c.NotAfter.Sub(now)
	row.State, row.Until = "expires in "+period(left), c.NotAfter.UTC().Format("2006-01-02 15:04 MST")
	switch c.StateAt(now) {
	case api.CertificateExpired:
		row.State = "expired " + period(-left) + " ago"
		row.Tone = bad
	case api.CertificateNotYetValid:
		row.State = "not valid for another " + period(c.NotBefore.Sub(now))
		row.Tone = bad
	case api.CertificateExpiring:
		row.Tone = warn
	}
	return row
}

// gatewayProblems reports the failures that leave no failed request: a client
// rejects the certificate, or a route is not accepted and its requests get 404.
func (m *mesh) gatewayProblems(lists []result[api.GatewayList]) (all []*problemCard) {
	certificates := &problemCard{
		Key: "certificates", Title: "A gateway's certificate is not valid", Tone: bad, Link: "/gateways",
		Advice: "Renew the certificate in the Secret.",
	}
	objects := &problemCard{Key: "gateway-objects", Title: "A gateway or route has a problem", Tone: warn,
		Link: "/gateways"}
	for i, res := range lists {
		if time.Since(res.at) > gatewaysAge+fetchTimeout {
			continue
		}
		cluster := m.tag(m.views[i].cluster())

		// The status has a card of its own for these, unless the reader may not see it.
		inStatus := slices.ContainsFunc(m.views[i].status.ProblemDetails, func(p api.Problem) bool {
			return p.ID == problem.GatewayCertificate
		})

		seen := map[api.ObjectRef]bool{}
		for _, g := range res.value.Gateways {
			for _, l := range g.Listeners {
				for _, c := range l.Certificates {
					if row := certificateRowOf(c, time.Now()); row.Tone == bad && !inStatus && !seen[c.ObjectRef] {
						seen[c.ObjectRef] = true
						certificates.add(problemMessage{cluster,
							fmt.Sprintf("Secret %s of %s: %s", row.Secret, objectName(g.ObjectRef), row.State)})
					}
				}
			}
		}
		for _, o := range res.value.Problems {
			objects.add(problemMessage{cluster, objectName(o.ObjectRef) + ": " + strings.Join(o.Problems, "; ")})
			objects.Command = cmp.Or(objects.Command, m.command(cluster.Name, "gateway", "list"))
		}
	}
	return slices.DeleteFunc([]*problemCard{certificates, objects}, func(p *problemCard) bool { return len(p.Messages) == 0 })
}
