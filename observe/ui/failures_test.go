package ui

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/observe/flow"
)

// wantOrder checks that a page has texts in an order.
func wantOrder(t *testing.T, page string, texts ...string) {
	t.Helper()
	rest := textOf(page)
	for _, text := range texts {
		var found bool
		_, rest, found = strings.Cut(rest, text)
		if !found {
			t.Errorf("want %q in this order:\n%s", texts, textOf(page))
			return
		}
	}
}

func TestHealthFollowsTraffic(t *testing.T) {
	m := &mesh{}
	pod := func(name string) flow.Vertex { return flow.Vertex{Cluster: "east", Namespace: "shop", Workload: name} }
	world := flow.Vertex{Workload: "world"}
	host := flow.Vertex{Cluster: "east", Workload: "host"}
	gateway := flow.Vertex{Cluster: "east", Kind: "Gateway", Namespace: "infra", Workload: "edge"}
	edge := func(from, to flow.Vertex, service string, attempts uint64, f flow.Failures) flow.Edge {
		return flow.Edge{
			From: from, To: to, Service: service,
			Connections: attempts, Failures: f,
		}
	}
	busy := edge(pod("web"), pod("cart"), "shop/cart", 100_000, flow.Failures{Reset: 40})
	badRoute := edge(world, flow.Vertex{Cluster: "east", Workload: "ingress"}, "", 9, flow.Failures{HTTP: 9})
	badRoute.Gateway = gateway
	badRoute.Route = "HTTPRoute/shop/web"
	for name, c := range map[string]struct {
		edge flow.Edge
		want string
	}{
		"load": {edge(pod("job"), pod("cart"), "shop/cart", 2, flow.Failures{Refused: 2}),
			"good The mesh is healthy"},
		"port scan":    {edge(world, pod("cart"), "", 500, flow.Failures{Refused: 500}), "good The mesh is healthy"},
		"pod starting": {edge(host, pod("cart"), "", 9, flow.Failures{Refused: 9}), "good The mesh is healthy"},
		"one client is cut off": {
			edge(pod("job"), pod("cart"), "shop/cart", 9, flow.Failures{Unanswered: 9}),
			"bad Traffic to shop/cart is failing",
		},
		"external clients": {edge(world, pod("db"), "shop/lb", 9, flow.Failures{Refused: 9}),
			"bad Traffic to shop/lb is failing"},
		"no backend": {edge(pod("web"), pod("db"), "shop/db", 0, flow.Failures{NoBackend: 9}),
			"bad Traffic to shop/db is failing"},
		"denial": {edge(pod("job"), pod("db"), "", 9, flow.Failures{Denied: 9}),
			"warn Traffic to shop/db is denied"},
		"external host": {
			edge(pod("job"), flow.Vertex{Workload: "world", Host: "api.example"}, "", 9, flow.Failures{Dropped: 9}),
			"bad Traffic to api.example is failing",
		},
		"route": {badRoute, "bad Traffic to HTTPRoute shop/web is failing"},
	} {
		g := flow.Graph{Window: time.Minute, Edges: []flow.Edge{busy, c.edge}}.Hops()
		h := m.health(nil, serviceTable{traffic: currentTraffic(result[flow.Graph]{value: g, at: time.Now()})})
		if got := fmt.Sprint(h.Tone, " ", h.Title); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
	for name, res := range map[string]result[flow.Graph]{
		"loading": {}, "old": {at: time.Now().Add(-time.Hour)}, "off": {err: flow.ErrOff},
		"error": {at: time.Now(), err: errNoAgent},
	} {
		h := m.health(nil, serviceTable{traffic: currentTraffic(res)})
		if h.Tone == good || !strings.Contains(h.Subtitle, "traffic is not checked") {
			t.Errorf("%s: got %q, %q", name, h.Title, h.Subtitle)
		}
	}
}

func TestRefusedConnectionsAreOnEveryPage(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.send(few[0], few[1],
		call{from: "east/shop/frontend", to: "west/shop/search", service: "shop/search", port: 9201, count: 9,
			fate: "refused"},
		call{from: "east/shop/cart", to: "east/shop/redis", service: "shop/redis", port: 6380, count: 4,
			fate: "refused"})
	base := start(t, m.sources()...)
	wantOrder(t, await(t, base, "Traffic to shop/redis and shop/search is failing",
		"9 refused. From east/shop/frontend",
		"clustermesh troubleshoot service/shop/search --context east", "shop/cart"),
		"Global Services", "shop/search", "100% refused", "shop/cart")
	wantOrder(t, await(t, base+"/services", "100% refused", "shop/cart 2/2"), "shop/redis", "shop/search", "shop/cart",
		"shop/cart-db")
	await(t, base+"/service?name=shop/search", "Errors 100%", "9 refused", "search-7d9f6c5b8d-w0")
	page := await(t, base+"/map", "frontend → search, 0.1 conn/s, 100% refused", "Rates of the last 1 min")
	await(t, base+href(t, page, "edge bad"), "100% refused Why?")
	page = await(t, base+"/flows?failure=refused", "refused", "shop/redis")
	if rows := strings.Count(page, `class="flow"`); rows != 13 {
		t.Errorf("got %d refused flows, want 13", rows)
	}
}

func TestPagesSayHowFarBackTheyReach(t *testing.T) {
	now := time.Now()
	started := flow.NodeState{Node: "east/node1", Started: now.Add(-time.Hour), Complete: now.Add(-time.Hour)}
	busy := started
	busy.Node, busy.Complete, busy.FailuresComplete = "east/node2", now.Add(-10*time.Minute), now.Add(-time.Hour)
	drops := []flow.Filter{{Verdicts: []flow.Verdict{flow.Dropped}}}
	for want, q := range map[string]flow.Query{
		"10 min. east/node2 has overwritten or lost older ones.": {},
		"15 min.": {Include: drops, Since: now.Add(-15 * time.Minute)},
		"60 min, since the agent of east/node1 started.": {Include: drops, Since: now.Add(-2 * time.Hour)},
	} {
		var c completeness
		c.add(flow.Item{Nodes: []flow.NodeState{started, busy}})
		if c.reach(q) != "The records cover the last "+want {
			t.Errorf("got %q, want %q", c.reach(q), want)
		}
	}
	base := start(t, Source{newMesh(t).agent("east")})
	for _, path := range []string{"/", "/flows", "/service?name=shop/cart"} {
		await(t, base+path, "The records cover the last")
	}
}

func TestPercentiles(t *testing.T) {
	var latencies []time.Duration
	for i := range 200 {
		latencies = append(latencies, time.Duration(200-i)*time.Millisecond)
	}
	if got, want := percentilesOf(latencies), (percentiles{"100 ms", "190 ms", "198 ms", 200}); got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

// company returns calls between 200 workloads in 20 namespaces.
func company() (calls []call) {
	namespaces := strings.Fields(`storefront mobile-api accounts catalog orders search recommendations payments
		shipping inventory pricing reviews notifications fraud billing analytics warehouse identity platform backup`)
	apps := strings.Fields("api worker scheduler indexer cache queue exporter postgres")
	apps = append(apps, "nightly-database-backup-eu", "nightly-database-backup-us")
	name := func(namespace, app int) string {
		return shopClusters[namespace%3] + "/" + namespaces[namespace] + "/" + apps[app]
	}
	for n := range namespaces {
		for app := 1; app < len(apps); app++ {
			calls = append(calls, call{from: name(n, (app-1)/3), to: name(n, app), port: 8080, count: 3})
		}
		for _, callee := range []int{n + 2 + n%3, n + 5, 17 + n%2} {
			if callee > n && callee < len(namespaces) {
				calls = append(calls, call{
					from: name(n, 1), to: name(callee, 0), service: namespaces[callee] + "/api", port: 8080, count: 6,
				})
			}
		}
	}
	return calls
}

func TestMapOf200Workloads(t *testing.T) {
	t.Parallel()
	m := newMesh(t)
	m.send(company()...)
	for i := range 10 {
		m.send(call{from: "east/storefront/api", to: "//world", host: fmt.Sprintf("cdn%d.example.com", i), port: 443})
	}
	base := start(t, m.sources()...)
	for query, want := range map[string]int{"": 21, "expand=backup": 30, "expand=backup,(external)": 39, "q=cdn3": 2} {
		if got := strings.Count(await(t, base+"/map?"+query, "storefront"), `class="node `); got != want {
			t.Errorf("%q: got %d cards, want %d", query, got, want)
		}
	}
}

func TestFailuresBehindKubeProxyCountOnce(t *testing.T) {
	from := flow.Vertex{Cluster: "east", Namespace: "shop", Workload: "web"}
	refused := flow.Tally{Connections: 9, Failures: flow.Failures{Refused: 9}}
	edge := func(workload, service string) flow.Edge {
		to := flow.Vertex{Cluster: "east", Namespace: "shop", Workload: workload}
		return flow.Edge{From: from, To: to, Service: service, Tally: refused}
	}
	failing := trafficOf(flow.Graph{Edges: []flow.Edge{edge("db", ""), edge("db.svc", "shop/db")}}).failing()
	if len(failing) != 1 || failing[0].service != "shop/db" {
		t.Errorf("%d targets fail, want only the Service", len(failing))
	}
}

func TestErrorsTileHasEveryKindOfFailure(t *testing.T) {
	for want, tally := range map[string]flow.Tally{
		"100% denied":    {Connections: 30, Drops: 30, Denials: 30, Failures: flow.Failures{Denied: 30}},
		"25% denied":     {Requests: 20, Connections: 20, Carriers: 20, Failures: flow.Failures{Denied: 5}},
		"50% no backend": {Connections: 10, Drops: 5, Failures: flow.Failures{NoBackend: 5}},
		"20% errors":     {Requests: 10, Errors: 2, Failures: flow.Failures{HTTP: 1, Truncated: 1}},
		"30% failed":     {Requests: 5, Connections: 5, Errors: 1, Failures: flow.Failures{HTTP: 1, Refused: 2}},
	} {
		if r := ratesOf(tally, time.Minute); r.Errors+" "+r.ErrorKind != want {
			t.Errorf("%+v: %s %s, want %s", tally, r.Errors, r.ErrorKind, want)
		}
	}
}

func TestDropsCountEachConnectionOnce(t *testing.T) {
	for want, tally := range map[string]flow.Tally{
		"12 denied": {Connections: 12, Drops: 70, Denials: 70, Failures: flow.Failures{Denied: 12}},
		"3 dropped": {Connections: 9, Drops: 8, Denials: 4, Failures: flow.Failures{Denied: 1, Dropped: 2}},
		"5 dropped": {Connections: 9, Drops: 5},
	} {
		if got := ratesOf(tally, time.Minute).Drops; got != want {
			t.Errorf("%+v is shown as %q, want %q", tally, got, want)
		}
	}
}

func TestDenialsOfAnHTTPRuleNameTheirService(t *testing.T) {
	from := flow.Vertex{Cluster: "east", Namespace: "shop", Workload: "web"}
	to := flow.Vertex{Cluster: "west", Namespace: "shop", Workload: "db"}
	failing := trafficOf(flow.Graph{Edges: []flow.Edge{
		{From: from, To: to, Service: "shop/orders", Tally: flow.Tally{Connections: 9, Drops: 9, Denials: 9}},
		{From: from, To: to, Tally: flow.Tally{Requests: 9, Failures: flow.Failures{Denied: 9}}},
	}}).failing()

	if len(failing) != 1 || !slices.Equal(failing[0].through, []string{"shop/orders"}) {
		t.Errorf("the failing targets are %+v, want db through shop/orders", failing)
	}
}
