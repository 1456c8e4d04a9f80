package ui

import (
	"context"
	"html"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/problem"
	"causeway/observe/api"
	"causeway/observe/flow"
)

// few is the shop with few enough flows for one page.
var few = []call{
	{from: "east/shop/frontend", to: "west/shop/cart", service: "shop/cart", port: 8080, count: 6},
	{from: "east/shop/frontend", to: "east/shop/cart-db", service: "shop/cart-db", port: 5432},
	{from: "west/shop/frontend", to: "north/shop/catalog", service: "shop/catalog", port: 8080, count: 12, path: "/products", failing: 3},
	{from: "east/shop/email", to: "north/ops/audit", port: 514, fate: "lost"},
	{from: denial.from, to: denial.to, port: denial.port, count: 2, fate: "denied"},
}

// href returns the target of the first link with a class.
func href(t *testing.T, page, class string) string {
	t.Helper()
	m := regexp.MustCompile(`class="` + class + `" href="([^"]*)"`).FindStringSubmatch(page)
	if m == nil {
		t.Fatalf("no link of class %s:\n%s", class, textOf(page))
	}
	return html.UnescapeString(m[1])
}

func TestOverview(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.send(few...)
	base := start(t, m.sources()...)
	await(t, base, "Traffic to shop/catalog is failing", "12 of 12 nodes up",
		"east ⇄ west up direct 2.4 ms 0% 1370 WireGuard 56 B/s 1.1 kB/s",
		"shop/cart 2/2 0/0 2/2 east → east local affinity", "0.2 req/s 25% errors", "5432/TCP denied at ingress payments/ledger 2")

	m.kill("west", true)
	await(t, base, "west is unreachable", "7 of 12 nodes up", "peer-disconnected", "clustermesh troubleshoot west --context east",
		"east ⇄ west down", "shop/catalog 3/3 2/2 0/3",
		"all backends are on nodes in west that are unreachable", "The agent west/node1 is not responding", "no flows from cluster west")
	m.kill("west", false)
	await(t, base, "Traffic to shop/catalog is failing", "12 of 12 nodes up")
}

func TestOwnAgentDies(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	alone := start(t, Source{m.agent("east")})
	await(t, alone, "The mesh is healthy")
	m.kill("east", true)
	await(t, alone, "The agent east/node1 is not responding. The data is stale", "The state of the mesh is unknown", "shop/cart")
	await(t, start(t, Source{m.agent("east")}), "The agent east/node1 is not responding", "No data yet")
	m.kill("east", false)
	await(t, alone, "The mesh is healthy")
}

func TestSelectedAgentIsUsedAgain(t *testing.T) {
	t.Parallel()
	selected := newMesh(t)
	standIn := newMesh(t)
	standIn.problems = []api.Problem{{ID: problem.MapFull, Message: "only node2 has this problem"}}
	second := standIn.agent("east")
	second.Name = "east/node2"
	base := start(t, Source{selected.agent("east"), second})

	for range 2 {
		await(t, base, "The mesh is healthy")
		selected.kill("east", true)
		await(t, base, "The agent east/node1 stopped responding. Now using east/node2.", "only node2")
		selected.kill("east", false)
	}
	if page := await(t, base, "The mesh is healthy"); strings.Contains(page, "stopped responding") {
		t.Errorf("the notice stays: %s", textOf(page))
	}
}

// hanging is an observer that never responds.
type hanging struct{ flow.Off }

func (hanging) Observe(ctx context.Context, _ flow.Query, _ func(flow.Item) error) error {
	<-ctx.Done()
	return ctx.Err()
}

func (h hanging) Graph(ctx context.Context, _ flow.Scope, _ time.Duration) (flow.Graph, error) {
	return flow.Graph{}, h.Observe(ctx, flow.Query{}, nil)
}

func TestOverviewNeedsNoFlows(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	slow := m.agent("east")
	off := m.agent("east")
	slow.Flows, off.Flows = hanging{}, flow.Off("east/node1")
	m.kill("west", true)
	// The page says "Loading" only while the query runs, so it has not waited for it.
	await(t, start(t, Source{slow}), "west is unreachable", "shop/cart", "Loading drops")
	base := start(t, Source{off})
	await(t, base, "west is unreachable", "shop/cart", "Flows are turned off")
	for _, path := range []string{"/map", "/flows", "/service?name=shop/cart"} {
		await(t, base+path, "set flows.enabled to true")
	}
}

func TestCommandsQuoteNames(t *testing.T) {
	if got, want := shellLine([]string{"--context", "it's; $(id)"}), `--context 'it'\''s; $(id)'`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestFlowFilters(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.send(few...)
	base := start(t, m.sources()...)
	for query, want := range map[string]struct {
		rows int
		text string
	}{
		"":                                      {34, "closed"},
		"namespace=&verdict=":                   {34, "closed"},
		"service=shop/cart":                     {6, "closed"},
		"service=cart":                          {6, "closed"},
		"service=ops/cart":                      {0, "No buffered flow matches"},
		"service=shop/cart&service=shop/cart-d": {6, "closed"},
		"node=east/&to-cluster=west":            {6, "west/node1: closed"},
		"namespace=ops":                         {3, "scanner"},
		"cluster=north&namespace=ops":           {1, "sent, never arrived"},
		"from-namespace=ops&pod=ledger":         {2, "denied"},
		"workload=email&workload=scanner":       {3, "audit"},
		"state=never-arrived":                   {1, "audit"},
		"verdict=dropped":                       {2, "denied payments/ledger"},
		"policy=payments/ledger":                {2, "denied"},
		"http-status=5%2B":                      {3, "HTTP 503 GET /products"},
		"port=5432&label=app%3Dfrontend":        {1, "cart-db"},
		"namespace=none":                        {0, "No buffered flow matches"},
	} {
		t.Run(query, func(t *testing.T) {
			t.Parallel()
			if got := strings.Count(await(t, base+"/flows?"+query, want.text), `class="flow"`); got != want.rows {
				t.Errorf("got %d rows, want %d", got, want.rows)
			}
		})
	}
}

func TestInvalidURLsAreErrors(t *testing.T) {
	base := start(t, Source{newMesh(t).agent("east")})
	for path, want := range map[string]string{
		"/flows?colour=red":                                 `unknown filter "colour"`,
		"/flows?colour=":                                    `unknown filter "colour"`,
		"/flows?verdict=denied":                             `verdict "denied"`,
		"/flows?state=gone":                                 "never-arrived",
		"/flows?port=70000":                                 "want a number",
		"/flows?ip=10.0.0":                                  "CIDR",
		"/flows?http-path=(":                                "HTTP path",
		"/flows?service=shop/":                              "NAMESPACE/NAME",
		"/flows?pod=shop/cart":                              "without a slash",
		"/flows?cluster=east&from-cluster=west":             "cannot be combined",
		"/flows?verdict=%zz":                                "malformed",
		"/flows?verdict=dropped;kind=dns":                   "malformed",
		"/map?window=2h":                                    "want 1m, 5m or 15m",
		"/map?namespace=a&namespace=b":                      "repeated",
		"/map?select=cart":                                  "CLUSTER/NAMESPACE/WORKLOAD",
		"/map?nodes=yes":                                    "want show",
		"/map?verdict=dropped":                              `unknown parameter "verdict"`,
		"/?cluster=east":                                    "this page has none",
		"/service":                                          "name is missing",
		"/denial?from=a&to=b&port=80&protocol=TCP&family=6": "want ipv6",
		"/policy?name=ledger":                               "kind",
		"/denial?from=a&to=b&port=80&protocol=XTP":          "protocol",
	} {
		resp, page := get(t, http.MethodGet, base+path)
		if text := textOf(page); resp.StatusCode != http.StatusBadRequest || !strings.Contains(text, want) {
			t.Errorf("%s: got %d, want 400 with %q: %s", path, resp.StatusCode, want, text)
		}
	}
}

func TestFlowsShowTheirGaps(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.send(call{from: "east/shop/frontend", to: "east/shop/cart", count: 3 * maxRows}, few[3])
	m.stores["east"].Add(&flow.Record{Time: time.Now().Add(time.Second), Kind: flow.KindDNS, DNS: &flow.DNS{}, Source: endOf("east/a/b", 1), Destination: endOf("east/a/c", 53)})
	m.stores["east"].Lose(flow.InKernel, 7)
	m.kill("north", true)
	page := await(t, start(t, Source{m.agent("east")})+"/flows", "Lost 7 events (kernel)", "no flows from cluster north", "sent, no report", "Showing the latest 100 flows")
	if rows := strings.Count(page, `class="flow"`); rows != maxRows {
		t.Errorf("got %d rows, want %d", rows, maxRows)
	}
	await(t, start(t, Source{m.agent("east")})+"/map", "Lost at least 7 events")
}

func TestDenialLeadsToItsPolicy(t *testing.T) {
	t.Parallel()
	rules := []string{"Applies to pods with app=ledger", "allow ingress pods with app=payments 5432/TCP", "default deny"}
	for name, c := range map[string]struct {
		fate     string
		clusters []string
		want     []string
	}{
		"own cluster":           {"denied", []string{"north"}, append(rules, "ops/scanner")},
		"both clusters":         {"denied", []string{"west", "north"}, append(rules, "ops/scanner")},
		"policy is not named":   {"unnamed", []string{"west", "north"}, rules},
		"policy is at the peer": {"denied", []string{"west"}, []string{"clustermesh ui --context north", "ops/scanner", "Near miss: spec.ingress[0]"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := newMesh(t)
			m.send(call{from: denial.from, to: denial.to, port: denial.port, fate: c.fate})
			var sources []Source
			for _, cluster := range c.clusters {
				sources = append(sources, Source{m.agent(cluster)})
			}
			base := start(t, sources...)
			await(t, base+href(t, await(t, base, "denied at ingress"), "policy-link"), append([]string{"› payments/ledger"}, c.want...)...)
		})
	}
}

func TestServicePages(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.send(few...)
	base := start(t, m.sources()...)
	await(t, base+"/services?q=CART", "shop/cart 2/2", "Other Services", "shop/cart-db")
	await(t, base+"/policies", "payments/ledger NetworkPolicy north enforced", "No policies")
	await(t, base+"/service?name=shop/none", "No queried cluster has this Service")
	await(t, base+"/service?name=shop/catalog", "Requests/s 0.2", "Errors 25%", "service.cilium.io/lb-l7: enabled", "http 80/TCP → 8080",
		"3 of 3 backends ready", "west shop/frontend north shop/catalog", "HTTP 503")
	m.kill("east", true)
	await(t, base+"/service?name=shop/cart", "0 of 2 backends ready", "10.1.0.2 node1 node unreachable", "north → west failover: no ready local backend")
}

func TestMapLeadsToFlows(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.send(few...)
	base := start(t, m.sources()...)
	// Both clusters report each edge between them, which must count once.
	page := await(t, base+"/map", "frontend → cart, 0.1 conn/s", "frontend → catalog, 0.2 req/s, 25% errors", "2 denied")
	panel := await(t, base+href(t, page, "edge bad"), "Show flows", "5432/TCP")
	for _, selection := range []string{href(t, page, "edge bad"), "/map?select=" + denial.from, "/map?select=" + denial.to} {
		await(t, base+href(t, await(t, base+selection, "Why? payments/ledger"), "policy-link"), "Applies to pods with app=ledger")
	}
	if rows := strings.Count(await(t, base+href(t, panel, "button primary"), "denied"), `class="flow"`); rows != 2 {
		t.Errorf("the denied edge has %d flows, want 2", rows)
	}
	if text := textOf(await(t, base+"/map?namespace=payments", "ledger", "scanner")); strings.Contains(text, "frontend") {
		t.Errorf("the namespace payments shows frontend: %s", text)
	}
}

func TestMapHidesNodesByDefault(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.send(few[0], call{from: "east//host", to: "east/shop/frontend", port: 8080})
	base := start(t, Source{m.agent("east")})
	if text := textOf(await(t, base+"/map", "cart", "Nodes (1)")); strings.Contains(text, "host →") {
		t.Errorf("the map shows the host: %s", text)
	}
	await(t, base+"/map?nodes=show", "host → frontend")
}

func TestUnnamedDenialKeepsFamilyAndICMPType(t *testing.T) {
	r := &flow.Record{Protocol: "ICMPv6", ICMP: &flow.ICMP{Type: 128}, Source: endOf(denial.from, 0), Destination: endOf(denial.to, 0)}
	r.Destination.IP = netip.MustParseAddr("fd00::1")
	if link := policyLinks(r)[0].Link; !strings.Contains(link, "family=ipv6") || !strings.Contains(link, "port=128") {
		t.Errorf("got %s, want IPv6 and the type 128", link)
	}
}

// fixedGraph is an observer with one graph.
type fixedGraph struct {
	flow.Off
	edges []flow.Edge
}

func (f fixedGraph) Graph(context.Context, flow.Scope, time.Duration) (flow.Graph, error) {
	return flow.Graph{Edges: f.edges}, nil
}

func TestGraphHasEachEdgeOnce(t *testing.T) {
	// Both agents report an external client that reaches west through east's node.
	west := flow.Vertex{Cluster: "west", Namespace: "shop", Workload: "cart"}
	shared := fixedGraph{edges: []flow.Edge{
		{From: flow.Vertex{Workload: "world"}, To: west},
		{From: flow.Vertex{Cluster: "east", Namespace: "shop", Workload: "frontend"}, To: west},
	}}
	for name, east := range map[string]flow.Observer{"both respond": shared, "east fails": flow.Off("east/node1")} {
		all := observers{
			{report: report{&Agent{Flows: east}, &api.Status{Cluster: "east"}}, source: &source{}},
			{report: report{&Agent{Flows: shared}, &api.Status{Cluster: "west"}}, source: &source{}},
		}
		if g, err := all.Graph(t.Context(), flow.Mesh, time.Minute); err != nil || len(g.Edges) != 2 {
			t.Errorf("%s: got %+v, %v; want 2 edges", name, g.Edges, err)
		}
	}
}

func TestDeadNodeOfAPeerIsNotHealthy(t *testing.T) {
	status := newMesh(t).status("east")
	status.Gossip.Nodes[len(status.Gossip.Nodes)-1].State = identity.NodeDead
	s, _ := newServer([]Source{{{}}})
	defer s.close()
	s.status.entry(view{source: s.sources[0]}.key("status")).seed(report{&Agent{}, status}, time.Now().Add(time.Hour))
	m := s.mesh(t.Context(), 0)
	if h := m.health(m.clusterCards(), serviceTable{}); h.Title != "The mesh is degraded" {
		t.Errorf("got %q with %q", h.Title, h.Subtitle)
	}
}

func TestPartialOutages(t *testing.T) {
	status := newMesh(t).status("east")
	status.Unreachable = []api.Unreachable{
		{From: "east/node1", Cluster: "west", Count: 1}, {From: "east/node2", Cluster: "west", Count: 2},
		{From: "east/node2", Cluster: "east", Count: 1},
	}
	status.Gossip.Clusters = []identity.Reach{{Cluster: "north", State: identity.Unreachable}}
	for i := range status.Gossip.Nodes {
		if n := &status.Gossip.Nodes[i]; n.Cluster == "north" {
			n.Probe = identity.ProbeReachable
		}
	}
	s, _ := newServer([]Source{{{}}})
	defer s.close()
	s.status.entry(view{source: s.sources[0]}.key("status")).seed(report{&Agent{}, status}, time.Now().Add(time.Hour))
	m := s.mesh(t.Context(), 0)
	if worst := m.linkRows(flow.Graph{})[0]; worst.State != "3 node pairs down" || worst.B.Name != "west" {
		t.Errorf("the worst link is %+v", worst)
	}
	want := map[string]string{"east": "degraded", "north": "partly unreachable", "west": "up"}
	for _, c := range m.clusterCards() {
		if c.State != want[c.Name] || c.Alive != c.Nodes {
			t.Errorf("got %+v, want %q", c, want[c.Name])
		}
	}
}

// seed stores a value as if it had been fetched at a time.
func (e *entry) seed(value any, at time.Time) { e.value, e.at, e.began = value, at, at }

func TestOldDataIsMarked(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	agent := m.agent("east")
	agent.API = api.NewDialingClient("east", func(ctx context.Context) (net.Conn, error) {
		<-t.Context().Done()
		return nil, context.Canceled
	})
	defer agent.API.Close()
	agent.Flows = hanging{}
	s, _ := newServer([]Source{{agent}})
	defer s.close()
	v := view{source: s.sources[0]}
	then := time.Now().Add(-time.Hour)
	s.status.entry(v.key("status")).seed(report{&agent, m.status("east")}, then)
	s.details.entry(v.key("policies")).seed(api.PolicyStatus{}, then)
	s.details.entry(v.key("service", "shop/cart")).seed(&m.services("east")[0], then)
	s.flows.entry("graph 1m0s").seed(flow.Graph{}, then)
	mesh := s.mesh(t.Context(), 0)
	for _, c := range []struct {
		build func(*request) (*page, error)
		query url.Values
		want  string
	}{
		{s.overviewPage, nil, "Waiting for the agent east/node1"},
		{s.policiesPage, nil, "policies"},
		{s.servicesPage, nil, "traffic"},
		{s.servicePage, url.Values{"name": {"shop/cart"}}, "the Service"},
	} {
		p, err := c.build(&request{ctx: t.Context(), query: c.query, mesh: mesh})
		if err != nil {
			t.Fatal(err)
		}
		w := httptest.NewRecorder()
		s.render(w, http.StatusOK, p, mesh)
		if text := textOf(w.Body.String()); !strings.Contains(text, c.want+": last updated 60 min ago") {
			t.Errorf("%s does not mark old data: %s", p.Title, text)
		}
	}
}

func TestDeadAgentDoesNotHoldUpFlows(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.send(few...)
	west := m.agent("west")
	west.Flows = hanging{}
	s, _ := newServer([]Source{{m.agent("east")}, {west}})
	defer s.close()
	all := observers(s.mesh(t.Context(), time.Minute).views)
	done := make(chan flow.Graph, 1)
	go func() {
		g, _ := all.Graph(t.Context(), flow.Mesh, time.Minute)
		done <- g
	}()
	m.kill("west", true)
	for timeout := time.After(30 * time.Second); ; s.mesh(t.Context(), time.Minute) {
		select {
		case g := <-done:
			if len(g.Edges) == 0 || len(g.Missing) != 1 || g.Missing[0].Error != errAbandoned.Error() {
				t.Errorf("got %d edges and %+v, want east's edges and west missing", len(g.Edges), g.Missing)
			}
			return
		case <-timeout:
			t.Fatal("the query still waits for west")
		case <-time.After(20 * time.Millisecond):
		}
	}
}
