package gateway

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strconv"
	"testing"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/routing"
)

// variants returns versions of a few objects that depend on each other in every way.
func variants(t testing.TB) []string {
	const (
		sets     = "allowedListeners: {namespaces: {from: Selector, selector: {matchLabels: {a: b}}}}"
		selected = "{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {a: b}}}}}"
		frontend = "tls: {frontend: {default: {validation: {" + trustCA + "}}}, backend: {clientCertificateRef: {name: a}}}"
		toTeam   = "{backendRefs: [{name: web, namespace: team, port: 80}]}"
	)
	https := httpsListener("https", "", "a")
	return []string{
		ourClass, ourClass, ourClass + ", metadata: {annotations: {causeway.io/addresses: nodes}}", ourClass + ", metadata: {annotations: {causeway.io/trusted-hops: x}}",
		gatewayWith(allListeners, sets), gatewayWith(selected+","+https, sets, "defaultScope: All"), gatewayWith(https, frontend, sets), gatewayWith(httpListener, "addresses: [{value: 10.0.0.1}]"),
		"Gateway two: spec: {gatewayClassName: causeway, listeners: [" + httpListener + "]}",
		"Gateway two: spec: {gatewayClassName: causeway, addresses: [{value: 10.0.0.1}], listeners: [" + selected + "," + https + "]}",
		setWith("s", httpListener), setWith("s", httpsListener("https", "a.com", "a")), setWith("team/s", "{name: tcp, port: 90, protocol: TCP}"),
		setWith("team/s", httpsListener("https", "a.com", "a, namespace: app")),
		routeWith("HTTPRoute", toWeb), routeWith("HTTPRoute", toTeam), routeWith("HTTPRoute", toWeb+", {retry: {codes: [1]}}"), routeWith("TLSRoute", toWeb), routeWith("UDPRoute", toWeb),
		"GRPCRoute r: spec: {parentRefs: [{name: two}, {name: s, kind: ListenerSet}], useDefaultGateways: All, rules: [" + toWeb + "]}",
		"HTTPRoute team/r: spec: {parentRefs: [{name: gw, namespace: app}], rules: [" + toWeb + "]}",
		"HTTPRoute team/r: spec: {parentRefs: [{group: '', kind: Service, name: web, namespace: app}], rules: [{backendRefs: [{name: web, namespace: app, port: 80}]}]}",
		policyWith("p", "", "hostname: a.com, "+trustCA), policyWith("p", "http", "hostname: a.com, "+trustSystem), policyWith("q", "", "hostname: b.com, "+trustSystem),
		routePolicyOn("p", "Gateway gw", allowOffice), routePolicyOn("p", "Gateway gw https", "hsts: {}"),
		routePolicyOn("p", "HTTPRoute r", "hsts: {}, clientCertificate: {"+trustCA+"}"), routePolicyOn("q", "Service web", "hsts: {}"),
		routePolicyOn("q", "HTTPRoute r", "hsts: {}, externalAuth: {protocol: HTTP, backendRef: {name: web, port: 80}}"),
		routePolicyOn("q", "Gateway gw", "hsts: {}"), routePolicyOn("q", "ListenerSet s", "typo: 1"),
		routeWith("HTTPRoute", "{"+extensionRef("p")+", "+webRef+"}"), routeOnWeb("r", "port: 80", "{"+extensionRef("q")+"}"),
		grant("team", "HTTPRoute", "{group: '', kind: Service}"), grant("team", "GRPCRoute", "{group: '', kind: Service}"),
		webService, "Service web: spec: {ports: [{name: other, port: 80}]}", "Service team/web: spec: {ports: [{port: 80}]}",
		tlsSecret(t, "a", "a.com"), tlsSecret(t, "a", "a.com"), "Secret a: stringData: {tls.crt: junk}", caConfigMap(t, "ca"), "ConfigMap ca: data: {}",
		"Namespace app: metadata: {labels: {a: b}}", "Namespace team: metadata: {labels: {a: b}}", "Namespace team: metadata: {}", node("n", "10.0.0.1"), node("n", "10.0.0.2"),
	}
}

// After any history, a new translator must produce the same rows, and find
// nothing to change in the statuses and Services.
func TestIncrementalEqualsFresh(t *testing.T) {
	var pool []Object
	for _, text := range variants(t) {
		pool = append(pool, manifest(t, text))
	}
	for seed := range uint64(4) {
		random := rand.New(rand.NewPCG(seed, 0))
		cfg := Config{Standalone: seed == 0}
		c := newCluster(t, cfg)
		for step := range 120 {
			for range 1 + random.IntN(3) {
				o := pool[random.IntN(len(pool))]
				if random.IntN(6) == 0 {
					delete(c.objects, idOf(o))
					c.translator.Delete(idOf(o))
				} else {
					c.update(o.DeepCopyObject().(Object))
				}
			}
			c.settle()
			if name := []string{"gw", "two"}[random.IntN(2)]; c.service(name) != nil && random.IntN(4) == 0 {
				c.assign(name, fmt.Sprintf("[{ip: 10.0.0.%d}]", 1+random.IntN(2)))
			}
			fresh := New(cfg)
			for _, o := range c.objects {
				fresh.Put(o)
			}
			changes := fresh.Flush(c.now)
			rows := map[routing.Key]routing.Change{}
			for _, row := range changes.Rows {
				rows[row.Key()] = row
			}
			changes.Rows = nil
			if !slices.ContainsFunc(changes.Events, func(e Event) bool { return e.Reason != "InvalidBackend" }) {
				changes.Events = nil // A new translator repeats these, and the rows have their cause.
			}
			if !reflect.DeepEqual(changes, Changes{}) {
				t.Fatalf("seed %d, step %d: a new translator wants %s", seed, step, encoded(changes))
			}
			for _, k := range slices.AppendSeq(slices.Collect(maps.Keys(rows)), maps.Keys(c.rows)) {
				if !reflect.DeepEqual(rows[k], c.rows[k]) {
					t.Fatalf("seed %d, step %d: %s is %s, want %s", seed, step, k, encoded(c.rows[k]), encoded(rows[k]))
				}
			}
		}
		for id := range c.objects {
			delete(c.objects, id)
			c.translator.Delete(id)
		}
		c.settle()
		if g := c.translator; len(g.cells)+len(g.tasks)+len(g.views)+len(g.objects)+len(g.written)+len(c.rows) > 0 {
			t.Errorf("seed %d: without objects, there are %d cells, %d tasks, %d views and %d rows", seed, len(g.cells), len(g.tasks), len(g.views), len(c.rows))
		}
	}
}

// manyRoutes returns a cluster whose routes all share a Gateway, a Service and
// a policy, and a function that returns a new route.
func manyRoutes(t testing.TB, n int) (*cluster, func(i int) *gatewayv1.HTTPRoute) {
	c := newCluster(t, Config{Addresses: Nodes}, node("n", "10.0.0.1"), tlsSecret(t, "a"), caConfigMap(t, "ca"),
		gatewayWith(httpListener+","+httpsListener("https", "", "a")), policyWith("p", "", "hostname: a.com, "+trustCA))
	template := manifest(t, routeWith("HTTPRoute", "{filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: a, value: b}]}}], "+webRef+"}")).(*gatewayv1.HTTPRoute)
	route := func(i int) *gatewayv1.HTTPRoute {
		o := template.DeepCopy()
		o.Name = "r" + strconv.Itoa(i)
		o.Spec.Hostnames = []gatewayv1.Hostname{gatewayv1.Hostname(o.Name + ".example.com")}
		return o
	}
	for i := range n {
		c.translator.Put(route(i))
	}
	for _, o := range c.translator.Flush(c.now).Statuses {
		c.objects[idOf(o)] = o
		c.translator.Put(o)
	}
	c.settle()
	return c, route
}

// Allocations stand in for time, which depends on the machine's load.
func TestCostDoesNotGrowWithRoutes(t *testing.T) {
	costs := func(n int) map[string]float64 {
		c, route := manyRoutes(t, n)
		out := map[string]float64{}
		next := n
		out["a new route"] = testing.AllocsPerRun(5, func() {
			next++
			c.translator.Put(route(next))
			if changes := c.translator.Flush(c.now); len(changes.Rows) != 1 || len(changes.Statuses) != 2 {
				t.Errorf("a new route changes %d rows and %d statuses", len(changes.Rows), len(changes.Statuses))
			}
		})
		c, _ = manyRoutes(t, n)
		c.apply("Service unrelated: spec: {}", tlsSecret(t, "unrelated"))
		for _, name := range []string{
			"HTTPRoute r0", "Gateway gw", "GatewayClass causeway", "BackendTLSPolicy p", "Service web", "Service causeway-gateway-gw",
			"Secret a", "ConfigMap ca", "Node n", "Service unrelated", "Secret unrelated",
		} {
			out[name] = testing.AllocsPerRun(5, func() {
				c.translator.Put(c.objects[named(name)].DeepCopyObject().(Object))
				if changes := c.translator.Flush(c.now); !reflect.DeepEqual(changes, Changes{}) {
					t.Errorf("putting %s again yields %s", name, encoded(changes))
				}
			})
		}
		return out
	}
	few := costs(1)
	many := costs(300)
	for name := range few {
		if many[name] > few[name]+100 {
			t.Errorf("%s takes %.0f allocations with 1 route, and %.0f with 300", name, few[name], many[name])
		}
	}
}

func BenchmarkTranslator(b *testing.B) {
	const routes = 5000
	c, route := manyRoutes(b, routes)
	b.Run("change a route", func(b *testing.B) {
		versions := []*gatewayv1.HTTPRoute{route(0), route(0)}
		versions[0].Spec.Rules[0].Filters = nil
		for i := 0; b.Loop(); i++ {
			c.translator.Put(versions[i%2])
			c.translator.Flush(c.now)
		}
	})
	b.Run("add and delete a route", func(b *testing.B) {
		o := route(routes)
		for b.Loop() {
			c.translator.Put(o)
			c.translator.Flush(c.now)
			c.translator.Delete(idOf(o))
			c.translator.Flush(c.now)
		}
	})
	b.Run("start", func(b *testing.B) {
		for b.Loop() {
			fresh := New(Config{Addresses: Nodes})
			for _, o := range c.objects {
				fresh.Put(o)
			}
			fresh.Flush(c.now)
		}
	})
}

// A ListenerSet's change is checked for conflicts against all the others.
func BenchmarkListenerSets(b *testing.B) {
	c := newCluster(b, standalone, gatewayWith(httpListener, "allowedListeners: {namespaces: {from: All}}"))
	var last Object
	for i := range 2500 {
		last = manifest(b, setWith("s"+strconv.Itoa(i), fmt.Sprintf("{name: http, port: 80, protocol: HTTP, hostname: h%d.com}", i)))
		c.translator.Put(last)
	}
	c.translator.Flush(c.now)
	for b.Loop() {
		c.translator.Delete(idOf(last))
		c.translator.Flush(c.now)
		c.translator.Put(last)
		c.translator.Flush(c.now)
	}
}
