package objects

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/l4"
	"causeway/kvstore"
	"causeway/kvstore/fake"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/observe/api"
)

const (
	gatewayYAML = `apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: web, namespace: infra}
spec:
  gatewayClassName: causeway
  listeners:
  - name: http
    protocol: HTTP
    port: 80
    allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {kubernetes.io/metadata.name: default}}}}
`
	routeYAML = `apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: web, namespace: infra}]
  rules: [{backendRefs: [{name: shop, port: 80}]}]
`
	bothYAML = gatewayYAML + "---\n" + routeYAML
)

// testAgent is one agent's Objects, on a store that it shares with others.
type testAgent struct {
	*testing.T
	*Objects
	tables *table.Tables
	stop   func()
}

func startAgent(t *testing.T, store *fake.Memory, ready func() bool, services ...lb.Service) *testAgent {
	return startAgentOn(t, filepath.Join(t.TempDir(), "objects.json"), store, ready, services...)
}

func startAgentOn(t *testing.T, file string, store *fake.Memory, ready func() bool, services ...lb.Service) *testAgent {
	a := &testAgent{T: t, tables: tabletest.New(t)}
	tabletest.Put(t, a.tables, a.tables.Services, services...)
	client := store.Client()
	a.Objects = New(Config{
		Tables: a.tables, Store: client, Cluster: "east", File: file, Ready: ready, Log: slog.New(slog.DiscardHandler),
	})
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := a.Objects.Run(ctx); err != nil {
			t.Error(err)
		}
	}()
	a.stop = func() { cancel(); <-done; client.Close() }
	t.Cleanup(a.stop)
	synctest.Wait()
	return a
}

func always() bool { return true }

func withStore(t *testing.T, test func(*testing.T, *fake.Memory)) {
	bubble.Test(t, func(t *testing.T) {
		store := fake.NewMemory()
		t.Cleanup(func() { store.Close() })
		test(t, store)
	})
}

// call returns the response to a request as text, with its status.
func call(o *Objects, method, query, body string) string {
	mux := http.NewServeMux()
	w := httptest.NewRecorder()
	o.Handle(mux, func() ([]api.UsedCertificate, bool) { return nil, true })
	mux.ServeHTTP(w, httptest.NewRequest(method, api.PathGatewayObjects+query, strings.NewReader(body)))
	var results []api.GatewayObject
	if json.Unmarshal(w.Body.Bytes(), &results) != nil {
		return fmt.Sprint(w.Code, " ", w.Body)
	}
	text := fmt.Sprint(w.Code)
	for _, r := range results {
		text += fmt.Sprint(" ", r.String(), " ", r.Action, " ", r.Problems)
	}
	return text
}

func (a *testAgent) expect(method, query, body, want string) {
	a.Helper()
	if got := call(a.Objects, method, query, body); !strings.Contains(got, want) {
		a.Errorf("%s%s: got %s, want %s", method, query, got, want)
	}
}

// expectBackend checks the state of the route's backend in etcd, after every
// election and retry has had its time.
func expectBackend(t *testing.T, store kvstore.Store, want string) {
	t.Helper()
	<-time.After(time.Minute)
	key := routing.Key{
		Table: routing.Routes, ID: routing.ID{Kind: routing.KindHTTPRoute, Namespace: "default", Name: "shop"},
	}.String()
	got := "absent"
	if e, err := store.Get(t.Context(), key); err == nil {
		c, _ := routing.Decode(key, e.Value)
		got = map[bool]string{true: "valid", false: "invalid"}[c.Route.Rules[0].Backends[0].Invalid == ""]
	}
	if got != want {
		t.Errorf("the route's backend is %s, want %s", got, want)
	}
}

func TestApplyAndDelete(t *testing.T) {
	withStore(t, func(t *testing.T, store *fake.Memory) {
		a := startAgent(t, store, always)
		if entries, _ := store.List(t.Context(), ""); len(entries) > 0 {
			t.Errorf("an unused gateway wrote %s", entries[0].Key)
		}
		a.expect("POST", "", routeYAML, "HTTPRoute/default/shop created [parent web does not exist")
		a.expect("POST", "", bothYAML, "Gateway/infra/web created [] HTTPRoute/default/shop unchanged")
		expectBackend(t, store, "invalid")
		if problems, _ := a.Problems(t.Context()); len(problems) != 1 ||
			!strings.Contains(fmt.Sprint(problems[0].Problems), "BackendNotFound") {
			t.Errorf("without the Service, the problems are %+v", problems)
		}

		tabletest.Put(t, a.tables, a.tables.Services, tabletest.Shop("west", 2, "10.96.0.1"))
		expectBackend(t, store, "valid")
		a.expect("POST", "", bothYAML, "200 Gateway/infra/web unchanged [] HTTPRoute/default/shop unchanged []")
		a.expect("POST", "", strings.Replace(gatewayYAML, "causeway", "istio", 1),
			`configured [class "istio" is not Causeway's`)
		expectBackend(t, store, "absent")
		a.expect("POST", "", gatewayYAML, "configured []")

		a.expect("DELETE", "", bothYAML+"---\n"+strings.Replace(routeYAML, "{name: shop}", "{name: other}", 1), "404")
		expectBackend(t, store, "valid")
		a.expect("DELETE", "?name=httproute/shop", "", "HTTPRoute/default/shop deleted")
		a.expect("DELETE", "", gatewayYAML, "Gateway/infra/web deleted")
		expectBackend(t, store, "absent")
		if left, _ := store.List(t.Context(), statusPrefix); len(left) > 0 {
			t.Errorf("%s is left", left[0].Key)
		}
	})
}

func TestIngressWarningsComeAndGo(t *testing.T) {
	const ingress = `{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: shop, annotations: {%s}},
  spec: {defaultBackend: {service: {name: shop, port: {number: 80}}}}}`
	withStore(t, func(t *testing.T, store *fake.Memory) {
		a := startAgent(t, store, always, tabletest.Shop("east", 1, "10.96.0.1"))
		a.expect("POST", "", fmt.Sprintf(ingress, "nginx.ingress.kubernetes.io/auth-type: basic"),
			"created [annotation nginx.ingress.kubernetes.io/auth-type is set without auth-secret")
		a.expect("POST", "", fmt.Sprintf(ingress, ""), "configured []")
		a.expect("POST", "", fmt.Sprintf(ingress, "kubernetes.io/ingress.class: nginx"), "class is not Causeway's")

		guarded := tabletest.Shop("east", 1, "10.96.0.1")
		guarded.Annotations = map[string]string{"konghq.com/plugins": "key-auth"}
		tabletest.Put(t, a.tables, a.tables.Services, guarded)
		a.expect("POST", "", fmt.Sprintf(ingress, ""), "konghq.com/plugins of Service shop is not supported")
	})
}

func TestTakeoverAndDataLoss(t *testing.T) {
	withStore(t, func(t *testing.T, store *fake.Memory) {
		shop := tabletest.Shop("east", 1, "10.96.0.1")
		first := startAgent(t, store, always, shop)
		first.expect("POST", "", bothYAML, "created []")
		// This one lacks the Service, and must not lead until it has synced.
		startAgent(t, store, func() bool { return false })
		first.stop()
		expectBackend(t, store, "valid")

		second := startAgent(t, store, always, shop)
		store.Wipe()
		expectBackend(t, store, "valid")
		second.expect("POST", "", bothYAML, "Gateway/infra/web unchanged []")

		// With no agent that remembers the objects, rows must stay until a restore.
		rows, _ := store.List(t.Context(), routing.RowsPrefix)
		other := fake.NewMemory()
		t.Cleanup(func() { other.Close() })
		for _, e := range rows {
			_ = other.Put(t.Context(), e.Key, e.Value)
		}
		startAgent(t, other, always, shop)
		expectBackend(t, other, "valid")
	})
}

func TestStaleAgentRevivesNoRoute(t *testing.T) {
	withStore(t, func(t *testing.T, store *fake.Memory) {
		current := startAgent(t, store, always)
		stale := startAgent(t, store, func() bool { return false })
		etcdOf := func(a *testAgent) *fake.Memory { synctest.Wait(); return a.cfg.Store.(*fake.Memory) }
		current.expect("POST", "", bothYAML, "created")
		etcdOf(stale).Disconnect()
		current.expect("DELETE", "", routeYAML, "deleted")
		etcdOf(current).Disconnect()
		store.Wipe()
		etcdOf(stale).Reconnect()
		etcdOf(current).Reconnect()
		time.Sleep(time.Second)
		stale.expect("DELETE", "", routeYAML, "does not exist")
		stale.expect("POST", "", gatewayYAML, "unchanged")
	})
}

func TestRejectedFilesChangeNothing(t *testing.T) {
	store := fake.NewMemory()
	defer store.Close()
	o := New(Config{Store: store})
	other := strings.Replace(gatewayYAML, "name: web", "name: other", 1)
	for bad, want := range map[string]string{
		strings.Replace(routeYAML, "backendRefs", "backendRef", 1):                                                           "HTTPRoute default/shop: spec.rules[0].backendRef is an unknown field",
		strings.Replace(routeYAML, "80", "eighty", 1):                                                                        "port must be a number",
		strings.Replace(routeYAML, "/v1", "/v2", 1):                                                                          "use gateway.networking.k8s.io/v1",
		strings.Replace(routeYAML, "{name: shop}", "{name: a/b}", 1):                                                         "lower-case letters",
		"{apiVersion: v1, kind: Service, metadata: {name: shop}}":                                                            "clustermesh apply",
		"{apiVersion: apps/v1, kind: Deployment}":                                                                            "is not supported here",
		"{apiVersion: v1, kind: Secret, metadata: {name: s}, data: {a: _}}":                                                  "base64",
		"{apiVersion: v1, kind: ConfigMap, metadata: {name: s}, data: {a: " + strings.Repeat("x", maxObject) + "}}":          "the limit is",
		strings.Replace(other, "port: 80", "port: 80\n    filters: {requests: [{type: ExternalAuth}]}", 1):                   "the field spec.listeners[0].filters",
		strings.Replace(other, "  listeners:", "  addresses: [{routability: Cluster}]\n  listeners:", 1):                     "the field spec.addresses[0].routability",
		strings.Replace(routeYAML, "backendRefs", "sessionPersistence: {sessionName: a, cookie: {name: b}}, backendRefs", 1): "sessionPersistence.sessionName",
		strings.Replace(gatewayYAML, "80", "81", 1):                                                                          "twice",
		"- a":  "not a Kubernetes object",
		"a: [": "not valid YAML",
	} {
		if got := call(o, "POST", "", gatewayYAML+"---\n"+bad); !strings.HasPrefix(got, "400") ||
			!strings.Contains(got, want) {
			t.Errorf("%.80q: got %.300s, want %s", bad, got, want)
		}
	}
	if got := call(o, "POST", "?namespace=shop", gatewayYAML); !strings.Contains(got, "omit --namespace") {
		t.Errorf("in another namespace: %s", got)
	}
	got := call(New(Config{Store: store, Kubernetes: true}), "POST", "", gatewayYAML)
	if !strings.Contains(got, "kubectl") {
		t.Errorf("on Kubernetes: %s", got)
	}
	if entries, _ := store.List(t.Context(), ""); len(entries) > 0 {
		t.Errorf("%s was written", entries[0].Key)
	}
}

func TestFileFormats(t *testing.T) {
	const file = "\ufeff" + `# comment
---
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Secret, metadata: {name: tls, uid: x, resourceVersion: "7"}, stringData: {tls.key: k}}
- apiVersion: gateway.networking.k8s.io/v1beta1
  kind: ReferenceGrant
  metadata: {name: grant}
  spec: {from: [{group: "", kind: HTTPRoute, namespace: a}], to: [{group: "", kind: Service}]}
---
{apiVersion: v1, kind: Namespace, metadata: {name: shop}, status: {phase: Terminating}}
`
	objects, err := parse([]byte(strings.ReplaceAll(file, "\n", "\r\n")), "shop")
	if err != nil {
		t.Fatal(err)
	}
	var ids []routing.ID
	for _, o := range objects {
		ids = append(ids, idOf(o))
	}
	text, _ := json.Marshal(objects)
	if got := fmt.Sprint(ids); got != "[Secret shop/tls ReferenceGrant shop/grant Namespace shop]" ||
		!strings.Contains(string(text), `"tls.key":"k"`) ||
		strings.Contains(string(text), "resourceVersion") || strings.Contains(string(text), "Terminating") {
		t.Errorf("got %s from %s", got, text)
	}
}

func TestSessionsInTheOlderForm(t *testing.T) {
	// This is how 0.6.0 stores a route, and a file may have the same.
	const older = `{"kind":"HTTPRoute","apiVersion":"gateway.networking.k8s.io/v1","metadata":{"name":"shop","namespace":"default"},
		"spec":{"rules":[{"sessionPersistence":{"sessionName":"cart","cookieConfig":{"lifetimeType":"Permanent"}}}]}}`
	const want = `"sessionPersistence":{"cookie":{"name":"cart","lifetimeType":"Permanent"}}`

	applied, err := parse([]byte(older), "")
	if err != nil {
		t.Fatal(err)
	}
	stored, err := decode(idOf(applied[0]), []byte(older))
	if err != nil {
		t.Fatal(err)
	}

	for source, route := range map[string]any{"a file": applied[0], "etcd": stored} {
		text, _ := json.Marshal(route)
		if !strings.Contains(string(text), want) || strings.Contains(string(text), "annotations") {
			t.Errorf("from %s: %s", source, text)
		}
	}
}

func TestServicesAreMergedAsForPods(t *testing.T) {
	declare := func(cluster string, global bool, port uint16) lb.Service {
		return lb.Service{Cluster: cluster, Global: global, Ports: []lb.ServicePort{{Protocol: l4.TCP, Port: port}}}
	}
	for want, declared := range map[string][]lb.Service{
		"[]":    {declare("west", false, 2)},
		"[2]":   {declare("west", true, 2)},
		"[1]":   {declare("east", false, 1), declare("west", true, 2)},
		"[1 2]": {declare("a", true, 2), declare("east", true, 1), declare("west", true, 1)},
	} {
		var ports []int32
		if s := service(lb.Name{}, "east", declared); s != nil {
			for _, p := range s.Spec.Ports {
				ports = append(ports, p.Port)
			}
		}
		if fmt.Sprint(ports) != want {
			t.Errorf("%+v: got the ports %v, want %s", declared, ports, want)
		}
	}
}
