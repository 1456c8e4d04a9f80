package ui

import (
	"context"
	"encoding/json"
	"fmt"
	"html"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/problem"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/observe/overview"
)

var shopClusters = []string{"east", "north", "west"}

// fakeMesh is three clusters with one flow store each. Its agents are HTTP
// servers, which the UI reaches through the real client.
type fakeMesh struct {
	t      *testing.T
	stores map[string]*flow.Store

	mu       sync.Mutex
	dead     map[string]bool
	problems []api.Problem
	// troubled is each cluster's Status.Services. Every agent knows all events and series.
	troubled, events []api.Event
	series           flow.Graph
	// charted is the Service of series, and silent the clusters whose events are missing.
	charted string
	silent  []flow.NodeState
	// more are the Services beyond the shop's.
	more []serviceSpec
	// omitted is Status.MoreServices.
	omitted int
	// listsNoOthers makes the agents ignore the request for the Services that are not global.
	listsNoOthers bool
	// outageBegan is when every dead cluster was lost.
	outageBegan time.Time
	// gateways are east's.
	gateways api.GatewayList
	port     uint16
}

func newMesh(t *testing.T) *fakeMesh {
	m := &fakeMesh{t: t, stores: map[string]*flow.Store{}, dead: map[string]bool{}, port: 30000, charted: "shop/cart"}
	m.outageBegan = time.Now().Add(-5 * time.Minute)
	for _, c := range shopClusters {
		m.stores[c] = flow.NewStore(flow.StoreConfig{Node: c + "/node1", Capacity: 16384})
	}
	return m
}

func (m *fakeMesh) kill(cluster string, dead bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.dead[cluster] = dead
}

// change edits the mesh while its agents are being queried.
func (m *fakeMesh) change(edit func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	edit()
}

func (m *fakeMesh) record(events ...api.Event) {
	m.change(func() { m.events = append(m.events, events...) })
}

func (m *fakeMesh) history(r *http.Request) (api.History, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	since, err := time.ParseDuration(r.FormValue("since"))
	events := slices.DeleteFunc(slices.Clone(m.events), func(e api.Event) bool { return since > 0 && time.Since(e.At) > since })
	return api.History{Events: events, Missing: m.silent}, err
}

func (m *fakeMesh) isDead(cluster string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.dead[cluster]
}

func (m *fakeMesh) status(cluster string) *api.Status {
	s := &api.Status{Cluster: cluster, Node: "node1", Version: "v1.4.0", Encryption: api.EncryptionSummary{Mode: identity.EncryptAll}}
	s.Stores = []api.Store{{Local: true, Members: 3}}
	for i, c := range shopClusters {
		for n := range 3 + i {
			s.Gossip.Nodes = append(s.Gossip.Nodes, api.NodeLiveness{Cluster: c, Node: fmt.Sprint("node", n+1), State: identity.NodeAlive})
		}
		if c == cluster {
			continue
		}
		path := api.Path{OK: true, Known: true, RTT: float64(int(c[0])*int(cluster[0])%61) + 0.4, MTU: 1370}
		peer := api.Peer{Name: c, State: "connected", Out: path, In: path, Version: s.Version}
		if m.isDead(c) {
			peer.State = "not connected"
			peer.StateSince = m.outageBegan
			s.Gossip.Clusters = append(s.Gossip.Clusters, identity.Reach{Cluster: c, State: identity.Unreachable})
			lost := api.Problem{ID: problem.Peer, Message: "peer " + c + " is not connected: dial tcp: i/o timeout"}
			lost.Cluster = c
			s.AddProblems(lost)
		}
		s.Peers = append(s.Peers, peer)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	s.ProblemDetails = append(s.ProblemDetails, m.problems...)
	s.MoreServices = m.omitted
	for _, e := range m.troubled {
		if e.Cluster == cluster {
			s.Services = append(s.Services, e)
		}
	}
	return s
}

// serviceSpec describes a Service that all clusters declare.
type serviceSpec struct {
	name      string
	affinity  lb.Affinity
	l7, local bool
	backends  [3]int
}

func (m *fakeMesh) services(cluster string) (all []api.Service) {
	for i, spec := range append([]serviceSpec{
		{name: "shop/cart", affinity: lb.AffinityLocal, backends: [3]int{2, 0, 2}},
		{name: "shop/catalog", affinity: lb.AffinityNone, l7: true, backends: [3]int{3, 2, 3}},
		{name: "shop/checkout", affinity: lb.AffinityNone, l7: true, backends: [3]int{2, 0, 0}},
		{name: "shop/search", affinity: lb.AffinityNone, backends: [3]int{0, 0, 4}},
	}, m.more...) {
		s := api.Service{Name: lb.ParseName(spec.name), Frontends: []api.Frontend{{Affinity: spec.affinity}}}
		annotations := map[string]string{lb.AnnotationGlobal: "true", lb.AnnotationAffinity: string(spec.affinity)}
		if spec.l7 {
			s.Routes = []lb.Route{{}}
			annotations[lb.AnnotationL7] = "enabled"
		}
		for j, c := range shopClusters {
			s.Declared = append(s.Declared, lb.Service{
				Cluster: c, Name: s.Name, Global: !spec.local, Shared: true, Annotations: annotations,
				Selector:   map[string]string{"app": s.Name.Name},
				ClusterIPs: []netip.Addr{netip.AddrFrom4([4]byte{100, 64, byte(j), byte(i + 1)})},
				Ports:      []lb.ServicePort{{Name: "http", Protocol: l4.TCP, Port: 80, TargetPort: 8080}},
			})
			for n := range spec.backends[j] {
				b := lb.Target{Cluster: c, Node: fmt.Sprint("node", n+1), Local: c == cluster, Quarantined: m.isDead(c), NodeDown: m.isDead(c),
					Address: netip.AddrFrom4([4]byte{10, byte(j + 1), byte(n), byte(i + 2)})}
				s.Backends = append(s.Backends,
					api.Backend{Target: b, Pod: fmt.Sprintf("%s-7d9f6c5b8d-%c%d", s.Name.Name, c[0], n)})
			}
		}
		all = append(all, s)
	}
	return all
}

var ledgerPolicy = flow.Policy{Cluster: "north", Kind: "NetworkPolicy", Namespace: "payments", Name: "ledger"}

func (m *fakeMesh) handle(cluster string, r *http.Request) (any, error) {
	rules := api.PolicyRules{Specs: []api.PolicySpec{{Subject: "pods with app=ledger", DefaultDeny: []string{"ingress"}, Rules: []api.PolicyRule{
		{Name: "spec.ingress[0]", Direction: "ingress", Action: "allow", Peers: []string{"pods with app=payments"}, Ports: []string{"5432/TCP"}},
	}}}}
	rules.Cluster = ledgerPolicy.Cluster
	rules.Kind = ledgerPolicy.Kind
	rules.Namespace = ledgerPolicy.Namespace
	rules.Name = ledgerPolicy.Name
	switch path := r.URL.Path; {
	case path == api.PathStatus:
		return m.status(cluster), nil
	case path == api.PathServiceSummary:
		summary := overview.Summarize(m.services(cluster), r.FormValue("detail"))
		if r.FormValue("others") == "true" && !m.listsNoOthers {
			summary.Others = overview.NotGlobal(m.services(cluster))
		}
		return summary, nil
	case path == api.PathHistory:
		return m.history(r)
	case path == api.PathGateways && cluster == "east":
		return m.gateways, nil
	case path == api.PathGateways:
		return api.GatewayList{}, nil
	case path == api.PathPolicies && cluster == rules.Cluster:
		return api.PolicyStatus{Policies: []api.Policy{{Ref: rules.Ref}}}, nil
	case path == api.PathPolicies:
		return api.PolicyStatus{}, nil
	case path == api.PathPolicyRules && cluster == rules.Cluster && r.FormValue("name") == rules.Name:
		return rules, nil
	case path == api.PathPolicyExplain:
		return []api.PolicyAnswer{{Egress: api.PolicySide{Allowed: true, Node: "west/node1", Why: "no policy selects the pod"}, Ingress: api.PolicySide{
			Node: "north/node1", Policy: rules.Ref.String(), Why: "the pod is isolated by NetworkPolicy payments/ledger, and no rule allows it",
			Nearly: []string{"spec.ingress[0] allows port 5432/TCP, but only from pods with app=payments"},
		}}}, nil
	}
	return nil, api.Missing("not found")
}

func (m *fakeMesh) agent(cluster string) Agent {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if m.isDead(cluster) {
			panic(http.ErrAbortHandler)
		}
		body, err := m.handle(cluster, r)
		api.Answer(w, body, err)
	}))
	client := api.NewDialingClient(cluster, func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", server.Listener.Addr().String())
	})
	m.t.Cleanup(server.Close)
	m.t.Cleanup(client.Close)
	return Agent{Name: cluster + "/node1", Flags: []string{"--context", cluster}, API: client, Flows: fanOut{m, cluster}}
}

// sources returns one source for each cluster.
func (m *fakeMesh) sources() (all []Source) {
	for _, c := range shopClusters {
		all = append(all, Source{m.agent(c)})
	}
	return all
}

// fanOut reads all stores. Of other clusters, it sees what involves its own.
type fanOut struct {
	m       *fakeMesh
	cluster string
}

func (f fanOut) Nodes(context.Context, flow.Scope) (all []flow.NodeState, _ error) {
	for _, c := range shopClusters {
		state := f.m.stores[c].State()
		state.Complete = state.Complete.Add(-time.Hour)
		if f.m.isDead(c) { // Tests backdate their records.
			state = flow.NodeState{Node: c + "/", Error: "the cluster is unreachable"}
		}
		all = append(all, state)
	}
	return all, nil
}

func (f fanOut) Observe(ctx context.Context, q flow.Query, yield func(flow.Item) error) error {
	nodes, _ := f.Nodes(ctx, q.Scope)
	if err := yield(flow.Item{Nodes: nodes}); err != nil {
		return err
	}
	shared := func(r *flow.Record) *flow.Record {
		if r.Source.Cluster != f.cluster && r.Destination.Cluster != f.cluster && clusterOf(r.Node) != f.cluster {
			return nil
		}
		return r
	}
	var streams []flow.Stream
	for c, store := range f.m.stores {
		if !f.m.isDead(c) {
			streams = append(streams, flow.Stream{Run: func(ctx context.Context, yield func(flow.Item) error) error {
				return store.ObserveView(ctx, q, shared, yield)
			}})
		}
	}
	return flow.Merge(ctx, q, streams, nil, yield)
}

func (f fanOut) Graph(ctx context.Context, scope flow.Scope, window time.Duration) (flow.Graph, error) {
	var graphs []flow.Graph
	for c, store := range f.m.stores {
		all, _ := store.Graph(ctx, scope, window)
		shared := flow.Graph{Window: window, Omitted: all.Omitted}
		if c == f.cluster {
			shared.Lost = all.Lost
		}
		for _, e := range all.Edges {
			if e.From.Cluster == f.cluster || e.To.Cluster == f.cluster || c == f.cluster {
				shared.Edges = append(shared.Edges, e)
			}
		}
		if f.m.isDead(c) {
			shared = flow.Graph{Missing: []flow.NodeState{{Node: c + "/", Error: "the cluster is unreachable"}}}
		}
		graphs = append(graphs, shared)
	}
	return flow.MergeGraphs(graphs...), nil
}

func (f fanOut) ServiceGraph(_ context.Context, _ flow.Scope, service string) (flow.Graph, error) {
	var g flow.Graph
	for _, s := range f.m.series.Series {
		if service == f.m.charted && (s.From == f.cluster || s.To == f.cluster) {
			g.Series = append(g.Series, s)
		}
	}
	for _, c := range shopClusters {
		if f.m.isDead(c) {
			g.Missing = append(g.Missing, flow.NodeState{Node: c + "/", Error: "dial tcp: i/o timeout"})
		}
	}
	g.Restarted = f.m.series.Restarted
	return g, nil
}

// call describes traffic. Its ends are CLUSTER/NAMESPACE/WORKLOAD.
type call struct {
	from, to, service string
	port              uint16
	count             int
	// path makes it HTTP requests, of which the first failing get a 503.
	path    string
	failing int
	// fate is "denied", "unnamed" for a denial without a policy, "lost", or "refused".
	fate string
	// gateway makes it requests that east's gateway of that name records, with the route.
	gateway, route string
	// host is the destination's DNS name.
	host string
}

func endOf(name string, port uint16) flow.End {
	parts := strings.SplitN(name, "/", 3)
	id := elementID(name)
	who := &flow.Who{Cluster: parts[0], Namespace: parts[1], Workload: parts[2]}
	if who.Namespace != "" {
		who.Node = "node1"
		who.Pod = who.Workload + "-" + id[2:7]
		who.WorkloadKind = "Deployment"
		who.Labels = map[string]string{"app": who.Workload}
	}
	return flow.End{IP: netip.AddrFrom4([4]byte{10, id[2], id[3], id[4]}), Port: port, Identity: 65536 + identity.Number(id[5]), Who: who}
}

// send adds the records of both ends, spread over the last minute.
func (m *fakeMesh) send(calls ...call) {
	for n, c := range calls {
		for i := range max(c.count, 1) {
			m.port++
			r := flow.Record{
				Time: time.Now().Add(-2*time.Second - time.Duration(i*55_000/max(c.count, 1)+n%97*7)*time.Millisecond),
				Kind: flow.KindConnection, Event: flow.Opened, Verdict: flow.Forwarded, Protocol: "TCP", Encrypted: true,
				Source: endOf(c.from, m.port), Destination: endOf(c.to, max(c.port, 1)),
			}
			if namespace, name, ok := strings.Cut(c.service, "/"); ok {
				r.Service = &flow.Service{Name: lb.Name{Namespace: namespace, Name: name}}
			}
			if c.host != "" {
				r.Destination.Names = []string{c.host}
			}
			m.play(c, r, i)
		}
	}
}

func (m *fakeMesh) play(c call, r flow.Record, i int) {
	add := func(direction flow.Direction, r flow.Record) {
		cluster := r.Source.Cluster
		r.Direction = direction
		if direction == flow.Ingress {
			cluster = r.Destination.Cluster
			r.Service = nil
		}
		if store := m.stores[cluster]; store != nil {
			store.Add(&r)
		}
	}
	request := &flow.Request{
		Protocol: "http/1.1", Method: "GET", Host: "shop", Path: c.path, Status: 200, Parent: c.gateway, Route: c.route,
		Latency: time.Duration(3100+i%11*900) * time.Microsecond,
	}
	if i < c.failing {
		request.Status = 503
	}
	if c.gateway != "" {
		r.Kind = flow.KindRequest
		r.Event = ""
		r.Direction = flow.Ingress
		r.Request = request
		m.stores["east"].Add(&r)
		return
	}
	const syn, rstAck = 0x02, 0x14
	dialed := r.Service
	if c.fate == "refused" {
		r.Flags = syn
	}
	if c.path != "" && dialed != nil {
		r.Service = &flow.Service{Name: dialed.Name, Upstream: true}
	}
	add(flow.Egress, r)
	switch c.fate {
	case "refused":
		add(flow.Ingress, r)
		r.Time = r.Time.Add(time.Millisecond)
		r.Event = flow.Reset
		r.ReplyFlags = rstAck
		add(flow.Egress, r)
		add(flow.Ingress, r)
		return
	case "lost":
		return
	case "denied", "unnamed":
		r.Kind = flow.KindPolicy
		r.Event = ""
		r.Verdict = flow.Dropped
		r.Reason = "denied by policy"
		if c.fate == "denied" {
			r.Policies = []flow.Policy{ledgerPolicy}
		}
		add(flow.Ingress, r)
		return
	}
	add(flow.Ingress, r)
	r.Event = flow.Closed
	r.Total = flow.Counts{Packets: 6, Bytes: 480 + uint64(i%7*31), ReplyPackets: 5, ReplyBytes: 9200 + uint64(i%13*911)}
	r.Added = r.Total
	add(flow.Egress, r)
	add(flow.Ingress, r)
	if c.path != "" {
		r.Kind = flow.KindRequest
		r.Event = ""
		r.Request = request
		r.Service = dialed
		add(flow.Egress, r)
	}
}

var denial = call{from: "west/ops/scanner", to: "north/payments/ledger", port: 5432, count: 24, fate: "denied"}

var shop = []call{
	{from: "east//ingress", to: "east/shop/frontend", port: 8080, count: 420, path: "/"},
	{from: "west//ingress", to: "west/shop/frontend", port: 8080, count: 260, path: "/"},
	{from: "east/shop/frontend", to: "east/shop/cart", service: "shop/cart", port: 8080, count: 180},
	{from: "west/shop/frontend", to: "west/shop/cart", service: "shop/cart", port: 8080, count: 110},
	{from: "east/shop/frontend", to: "east/shop/catalog", service: "shop/catalog", port: 8080, count: 210, path: "/products"},
	{from: "east/shop/frontend", to: "north/shop/catalog", service: "shop/catalog", port: 8080, count: 140, path: "/products/1842"},
	{from: "west/shop/frontend", to: "west/shop/catalog", service: "shop/catalog", port: 8080, count: 150, path: "/products"},
	{from: "east/shop/frontend", to: "east/shop/checkout", service: "shop/checkout", port: 8080, count: 70, path: "/orders", failing: 3},
	{from: "west/shop/catalog", to: "west/shop/search", service: "shop/search", port: 9200, count: 60},
	{from: "north/shop/catalog", to: "west/shop/search", service: "shop/search", port: 9200, count: 45},
	{from: "east/shop/cart", to: "east/shop/redis", service: "shop/redis", port: 6379, count: 90},
	{from: "west/shop/cart", to: "west/shop/redis", service: "shop/redis", port: 6379, count: 50},
	{from: "east/shop/checkout", to: "north/payments/payments", service: "payments/payments", port: 8443, count: 66},
	{from: "east/shop/checkout", to: "east/shop/email", service: "shop/email", port: 8080, count: 12},
	{from: "north/payments/payments", to: "north/payments/ledger", service: "payments/ledger", port: 5432, count: 64},
	{from: "east/shop/email", to: "north/ops/audit", port: 514, count: 5, fate: "lost"},
	denial,
}

// crowd returns calls between 2,000 workloads in 50 namespaces.
func crowd() (calls []call) {
	name := func(i int) string {
		i %= 2000
		return fmt.Sprintf("%s/team-%02d/app-%04d", shopClusters[i%3], i/40, i)
	}
	for i := range 2000 {
		calls = append(calls, call{from: name(i), to: name(i + 1 + i%7*i%3*67), port: 8080})
	}
	return calls
}

// start serves a UI until the test ends, and returns its URL.
func start(t *testing.T, sources ...Source) string {
	t.Helper()
	listener, err := Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error)
	go func() { done <- Serve(t.Context(), listener, sources...) }()
	t.Cleanup(func() {
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return "http://" + listener.Addr().String()
}

// get returns a response with its body. headers are pairs of names and values.
func get(t *testing.T, method, url string, headers ...string) (*http.Response, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	req.Host = req.Header.Get("Host")
	req.Close = true
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp, string(body)
}

var (
	inlineTag = regexp.MustCompile(`</span>([^<\s]*)`)
	anyTag    = regexp.MustCompile(`<[^>]*>`)
)

// textOf returns what a user reads, with single spaces.
func textOf(page string) string {
	return strings.Join(strings.Fields(html.UnescapeString(anyTag.ReplaceAllString(inlineTag.ReplaceAllString(page, "$1"), " "))), " ")
}

// await reloads a page until its text has all wanted parts, and returns its HTML.
func await(t *testing.T, url string, want ...string) string {
	t.Helper()
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(20 * time.Millisecond) {
		_, page := get(t, http.MethodGet, url)
		text := textOf(page)
		missing := ""
		for _, part := range want {
			if !strings.Contains(text, part) {
				missing = part
			}
		}
		if missing == "" {
			return page
		}
		if time.Now().After(end) {
			t.Fatalf("%s lacks %q:\n%.5000s", url, missing, text)
		}
	}
}

// quote returns a JavaScript string literal.
func quote(text string) string {
	literal, _ := json.Marshal(text)
	return string(literal)
}
