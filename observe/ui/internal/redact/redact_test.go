package redact

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/problem"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/policy"
)

// Every name that the user must not learn has the word secret, and every such IP
// starts with 10.66.
var shop = To([]string{"shop"})

func check(t *testing.T, value any, want ...string) {
	t.Helper()
	encoded, err := json.Marshal(value)
	text := string(encoded)
	if err != nil || strings.Contains(text, "secret") || strings.Contains(text, "10.66.") || strings.Contains(text, `"identity":66666`) {
		t.Errorf("a leak (%v): %s", err, text)
	}
	for _, part := range want {
		if !strings.Contains(text, part) {
			t.Errorf("no %s in %s", part, text)
		}
	}
}

func pod(namespace, name string) flow.End {
	e := flow.End{IP: netip.MustParseAddr("10.1.0.1"), Port: 8080, Identity: 65800, Who: &flow.Who{
		Cluster: "east", Node: namespace + "-node", Namespace: namespace, Pod: namespace + "-" + name, Workload: name,
		Labels: map[string]string{"team": namespace}, Names: []string{name + "." + namespace + ".svc.cluster.local"},
	}}
	if namespace == "secret" {
		e.IP = netip.MustParseAddr("10.66.0.1")
		e.Identity = 66666
		e.Real = netip.MustParseAddr("10.66.0.2")
	}
	return e
}

func world(names ...string) flow.End {
	return flow.End{IP: netip.MustParseAddr("192.0.2.1"), Identity: identity.World, Who: &flow.Who{Workload: "world", Names: names}}
}

func record(from, to flow.End, direction flow.Direction) *flow.Record {
	r := &flow.Record{Kind: flow.KindConnection, Verdict: flow.Forwarded, Protocol: "TCP", Source: from, Destination: to}
	r.Direction = direction
	r.Node = "east/" + from.Node
	if direction == flow.Ingress {
		r.Node = "east/" + to.Node
	}
	return r
}

func TestRecords(t *testing.T) {
	own := pod("shop", "cart")
	other := pod("secret", "db")
	with := func(r *flow.Record, change func(*flow.Record)) *flow.Record { change(r); return r }
	query := func(from, to flow.End, name, rcode string) *flow.Record {
		return with(record(from, to, flow.Egress), func(r *flow.Record) {
			r.DNS = &flow.DNS{Query: name, RCode: rcode}
			if strings.Contains(name, "secret") {
				r.DNS.IPs = []netip.Addr{other.IP}
			}
		})
	}
	for name, c := range map[string]struct {
		record *flow.Record
		want   string
	}{
		"between others": {record(other, other, flow.Egress), "null"},
		"to the world":   {record(own, world("example.com", "db.secret.svc"), flow.Egress), `"names":["example.com"]`},
		"a pod without a namespace": {
			record(flow.End{IP: other.IP, Identity: other.Identity, Who: &flow.Who{Node: "secret"}}, own, flow.Egress), Others,
		},
		"denied at the other end": {with(record(own, other, flow.Ingress), func(r *flow.Record) {
			r.Verdict = flow.Dropped
			r.Detail = "Secret secret/tls has expired"
			r.Policies = []flow.Policy{{Namespace: "secret", Name: "db"}, {Name: "isolate-secret"}}
		}), `"verdict":"dropped"`},
		"denied here": {with(record(other, own, flow.Ingress), func(r *flow.Record) {
			r.Policies = []flow.Policy{{Namespace: "shop", Name: "cart-policy"}}
		}), "cart-policy"},
		"a request to another namespace": {with(record(own, other, flow.Egress), func(r *flow.Record) {
			r.Service = &flow.Service{Name: lb.Name{Namespace: "secret", Name: "db"}, Address: netip.AddrPortFrom(other.IP, 80)}
			r.Request = &flow.Request{
				Host: "db.secret", Path: "/secret", Status: 503, Parent: "Service/secret/db", Route: "HTTPRoute/secret/db",
			}
		}), `"status":503`},
		"through another's gateway": {with(record(world(), own, flow.Ingress), func(r *flow.Record) {
			r.Request = &flow.Request{Path: "/cart", Parent: "Gateway/secret/edge", Route: "HTTPRoute/shop/cart"}
		}), `"path":"/cart"`},
		"an external name":     {query(own, other, "example.com.", "NXDOMAIN"), "example.com"},
		"an own name":          {query(own, other, "db-0.db.shop.svc.cluster.local.", "NOERROR"), "db-0.db.shop"},
		"another's name":       {query(own, other, "db.secret.SVC.clusterset.local.", "NOERROR"), "NOERROR"},
		"a search path":        {query(own, other, "db.secret.shop.svc.cluster.local.", "NXDOMAIN"), hiddenText},
		"two search paths":     {query(own, other, "db.secret.svc.shop.svc.cluster.local.", "NOERROR"), hiddenText},
		"the last search path": {query(own, other, "db.secret.cluster.local.", "NXDOMAIN"), hiddenText},
		"another's query":      {query(other, own, "secret.example.com.", "NOERROR"), hiddenText},
	} {
		t.Run(name, func(t *testing.T) {
			before, _ := json.Marshal(c.record)
			check(t, shop.Record(c.record), c.want)
			if after, _ := json.Marshal(c.record); string(after) != string(before) {
				t.Errorf("the shared record was changed to %s", after)
			}
		})
	}
}

func observe(t *testing.T, o flow.Observer, q flow.Query) (ports []uint16) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	err := o.Observe(ctx, q, func(item flow.Item) error {
		check(t, item)
		if item.Record != nil {
			ports = append(ports, item.Record.Source.Port)
			if q.Follow && len(ports) == int(q.Last) {
				cancel()
			}
		}
		return nil
	})
	if err != nil && ctx.Err() == nil {
		t.Fatal(err)
	}
	return ports
}

// The source ports number the user's records. The others' come in between.
func storeOf(hiddenRecords int) *flow.Store {
	store := flow.NewStore(flow.StoreConfig{Node: "east/node1", Capacity: 1024})
	at := time.Now().Add(-time.Minute)
	add := func(r *flow.Record) {
		at = at.Add(time.Millisecond)
		r.Time = at
		store.Add(r)
	}
	for i, to := range []flow.End{pod("shop", "db"), pod("shop", "db"), pod("secret", "db"), pod("secret", "db")} {
		r := record(pod("shop", "cart"), to, flow.Ingress)
		r.Source.Port = uint16(i + 1)
		r.Policies = []flow.Policy{{Namespace: to.Namespace, Name: "deny"}}
		r.Service = &flow.Service{Name: lb.Name{Namespace: to.Namespace, Name: "db"}}
		add(r)
		for range hiddenRecords {
			add(record(pod("secret", "web"), pod("secret", "db"), flow.Egress))
		}
	}
	return store
}

func TestFiltersAreNoOracle(t *testing.T) {
	o := shop.Observer(storeOf(5))
	for _, f := range []flow.Filter{
		{Destination: flow.EndFilter{Pods: []string{"secret/"}}},
		{Destination: flow.EndFilter{Pods: []string{"/secret-d"}}},
		{Destination: flow.EndFilter{Labels: []string{"team=secret"}}},
		{Destination: flow.EndFilter{IPs: []string{"10.66.0.0/16"}}},
		{Destination: flow.EndFilter{Identities: []uint32{66666}}},
		{Destination: flow.EndFilter{Names: []string{"*.secret.*"}}},
		{Source: flow.EndFilter{Pods: []string{"shop/"}}, Services: []string{"secret/db"}},
		{Policies: []string{"secret/deny"}},
	} {
		if got := observe(t, o, flow.Query{Include: []flow.Filter{f}}); got != nil {
			t.Errorf("%+v selects %v", f, got)
		}
		if got := observe(t, o, flow.Query{Exclude: []flow.Filter{f}}); len(got) != 4 {
			t.Errorf("without %+v, %v remain", f, got)
		}
	}
}

func TestLimitsCountVisibleRecords(t *testing.T) {
	many := []string{"shop"}
	for i := range 2000 {
		many = append(many, fmt.Sprint("team-", i))
	}
	own := []flow.Filter{{Policies: []string{"deny"}}}
	for _, view := range []View{shop, To(many)} {
		for want, q := range map[string]flow.Query{
			"[1 2 3 4]": {Last: 100},
			"[2 3 4]":   {Last: 3, Follow: true},
			"[1]":       {First: 1},
			"[2]":       {Last: 1, Include: own},
			"[1 2]":     {Last: 2, Include: own, Follow: true},
			"[3 4]":     {Include: []flow.Filter{{Destination: flow.EndFilter{Workloads: []string{Others}}}}},
		} {
			if got := fmt.Sprint(observe(t, view.Observer(storeOf(5)), q)); got != want {
				t.Errorf("%d namespaces, %+v: got %s, want %s", len(view.set), q, got, want)
			}
		}
	}
}

func TestCountsIgnoreOtherNamespaces(t *testing.T) {
	nodes, err := shop.Observer(storeOf(5)).Nodes(t.Context(), flow.Node)
	if err != nil || len(nodes) != 1 || nodes[0].Seen+nodes[0].Buffered != 0 || nodes[0].Rate != 0 {
		t.Errorf("the nodes: %+v, %v", nodes, err)
	}
	cart := flow.Vertex{Cluster: "east", Namespace: "shop", Workload: "cart"}
	secret := func(name string) flow.Vertex {
		return flow.Vertex{Cluster: "east", Namespace: "secret", Workload: name}
	}
	edge := func(from, to flow.Vertex, n uint64) flow.Edge {
		key := flow.EdgeKey{From: from, To: to, Service: "secret/" + to.Workload, Route: "HTTPRoute/secret/" + to.Workload}
		key.Gateway = flow.Vertex{Namespace: "secret", Workload: "secret", Kind: "Ingress"}
		return flow.Edge{EdgeKey: key, Connections: n}
	}
	one := shop.Graph(flow.Graph{Edges: []flow.Edge{edge(cart, secret("a"), 3)}})
	two := shop.Graph(flow.Graph{Edges: []flow.Edge{
		edge(cart, secret("a"), 1), edge(cart, secret("b"), 2), edge(secret("a"), secret("b"), 9),
	}})
	check(t, two, `"connections":3`)
	if !reflect.DeepEqual(one, two) {
		t.Errorf("one hidden workload gives\n%+v, and two\n%+v", one, two)
	}
}

func TestStatus(t *testing.T) {
	s := &api.Status{Cluster: "east", Announcements: []api.Announcement{{For: "secret/db"}}}
	s.AddProblems(api.Problem{ID: problem.Policy, Message: "NetworkPolicy secret/db is not enforced"})
	if got := shop.Status(s); !got.OK || len(got.ProblemDetails) != 0 {
		t.Errorf("another namespace's problem shows: %+v", got)
	}
	s.AddProblems(api.Problem{ID: problem.MapFull, Message: "secret/a does not fit"})
	s.AddProblems(api.Problem{ID: problem.MapFull, Message: "secret/b does not fit"})
	s.AddProblems(api.Problem{ID: problem.FailOpen, Message: "shop/cart and secret/db have no backends"})
	got := shop.Status(s)
	check(t, got, problem.MapFull, problem.FailOpen)
	if got.OK || len(got.Problems) != 2 {
		t.Errorf("want one problem for each ID: %+v", got)
	}
}

func TestEventsAndTroubledServices(t *testing.T) {
	events := []api.Event{
		{Kind: api.EventServiceDown, Service: "secret/db", Message: "secret/db is down"},
		{Kind: api.EventFailover, Service: "shop/cart", To: []string{"north"}},
		{Kind: api.EventPeerLost, Peer: "west", Reason: "secret", Message: "west is unreachable: secret"},
		{Kind: "secret-of-a-later-release"},
	}
	check(t, shop.History(&api.History{Events: events}), "shop/cart failed over to north", "west is unreachable")

	got := shop.Status(&api.Status{Services: events[:2], MoreServices: 7})
	check(t, got, "shop/cart")
	if got.MoreServices != 0 {
		t.Errorf("the status counts %d Services of any namespace", got.MoreServices)
	}
}

func TestServicesAndPolicies(t *testing.T) {
	conflict := api.RowStatus{Error: "secret/db has this address"}
	summary := &api.ServiceSummary{
		Global: []api.GlobalService{{Name: "secret/db"}, {Name: "shop/cart", Problem: "10.1.0.1:80 could not be applied: " + conflict.Error}},
		Others: []string{"secret/cache", "shop/redis"},
		Detail: &api.Service{
			Name: lb.Name{Namespace: "shop", Name: "cart"}, Frontends: []api.Frontend{{Status: conflict}},
			Backends: []api.Backend{{Status: conflict, Pod: "cart-0"}},
		},
	}
	check(t, shop.Services(summary), "shop/cart", "could not be applied", "cart-0", "shop/redis")
	summary.Detail.Name.Namespace = "secret"
	check(t, shop.Services(summary))

	ref := func(namespace, name string) policy.Ref {
		return policy.Ref{Kind: "NetworkPolicy", Namespace: namespace, Name: name}
	}
	check(t, shop.Policies(api.PolicyStatus{
		Policies: []api.Policy{{Ref: ref("secret", "db")}, {Ref: ref("", "secret")}, {Ref: ref("shop", "cart"), Warning: "secret"}},
		Problems: []string{"NetworkPolicy secret/db: refused", "node a: NetworkPolicy shop/cart: no Secret secret/tls"},
		Waiting:  []string{"node a has different policies", "NetworkPolicy secret/db in west: pending"},
	}), "shop/cart has a problem", "different policies")
	check(t, shop.Answers([]api.PolicyAnswer{{
		To:      "secret",
		Egress:  api.PolicySide{Node: "east/secret", Policy: "NetworkPolicy shop/cart", Why: "secret", Nearly: []string{"secret"}},
		Ingress: api.PolicySide{Policy: "ClusterNetworkPolicy secret", Rule: "secret", Audit: "secret"},
	}}), "NetworkPolicy shop/cart")
	for _, end := range []string{
		"east/secret/db", "10.66.0.1", "secret/db", "shop/db", "pod/shop/db", "node/shop/node1", "fd00::1%a/shop/db",
	} {
		if shop.mayExplain(end) {
			t.Errorf("%s may be explained", end)
		}
	}
}

func TestGateways(t *testing.T) {
	own := api.ObjectRef{Kind: "HTTPRoute", Namespace: "shop", Name: "cart"}
	other := api.ObjectRef{Namespace: "secret"}
	gateway := func(namespace, name string, routes ...api.ObjectRef) api.Gateway {
		return api.Gateway{Kind: "Gateway", Namespace: namespace, Name: name, Listeners: []api.GatewayListener{
			{Name: name, Hostname: name, Port: 443, Routes: routes, Certificates: []api.GatewayCertificate{{ObjectRef: other}}},
			{Name: "secret", From: other, Hostname: "secret", Routes: []api.ObjectRef{other}},
		}}
	}
	list := api.GatewayList{
		Gateways: []api.Gateway{
			gateway("secret", "secret-a", own, other), gateway("secret", "secret-b", own), gateway("secret", "secret-c", other),
			gateway("shop", "edge", own, other), gateway("", "secret-class", other),
		},
		Routes: []api.GatewayRoute{{ObjectRef: other}, {ObjectRef: own, Backends: []api.RouteBackend{
			{Service: "shop/cart:80"}, {Service: "secret/db:80", Invalid: "secret/db does not exist"},
		}}},
		ServiceRoutes: []api.ServiceRoute{{Service: "secret/db:80", Route: own, Clients: "secret"}, {Service: "shop/cart:80", Route: other}},
		Problems:      []api.GatewayObject{{ObjectRef: other}, {ObjectRef: own, Problems: []string{"secret"}}},
		Incomplete:    "secret",
	}
	list.Gateways[0].Addresses = []netip.Addr{netip.MustParseAddr("10.66.0.1")}
	got := shop.Gateways(list)
	check(t, got, `"hostname":"edge"`, "shop/cart:80", "A rule responds with an error")
	want := []api.GatewayListener{{Name: hiddenText, Port: 443, Routes: []api.ObjectRef{own}}}
	if len(got.Gateways) != 2 || got.Gateways[1].Name != Others || !reflect.DeepEqual(got.Gateways[1].Listeners, want) {
		t.Errorf("the gateways: %+v", got.Gateways)
	}
}

func TestRedactionDoesNotDependOnWording(t *testing.T) {
	summary := &api.ServiceSummary{Global: []api.GlobalService{
		{Name: "shop/cart", Problem: "reworded: secret/db has it", FailedFrontend: "10.1.0.1:80"},
	}}
	check(t, shop.Services(summary), "10.1.0.1:80 could not be applied")

	status := api.PolicyStatus{
		Waiting: []string{"a lags", "NetworkPolicy secret/db in west: pending"}, WaitingNodes: []string{"a lags"},
	}
	check(t, shop.Policies(status), "a lags")
}
