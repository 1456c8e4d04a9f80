package ui

import (
	"context"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"html"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/problem"
	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/observe/ui/internal/redact"
)

// loginByName takes the namespaces from the user name of basic authentication.
func loginByName(r *http.Request) (Permission, error) {
	name, _, ok := r.BasicAuth()
	if !ok {
		return nil, ErrLogin
	}
	return func(context.Context) (Viewer, error) {
		if name == "unknown" {
			return Viewer{All: true}, api.Unavailable("no review")
		}
		return Viewer{Name: "someone", All: name == "admin", Namespaces: strings.Fields(strings.ReplaceAll(name, "+", " "))}, nil
	}, nil
}

// startShared returns the URL of the base path for a user.
func startShared(t *testing.T, agent Agent) (*shared, func(user string) string) {
	s, err := newShared("/causeway/", loginByName, agent)
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(s.handler())
	t.Cleanup(s.close)
	t.Cleanup(server.Close)
	return s, func(user string) string { return "http://" + user + server.Listener.Addr().String() + "/causeway" }
}

var pageLink = regexp.MustCompile(`href="/causeway(/[^"]*)"`)

func TestSharedUIHidesOtherNamespaces(t *testing.T) {
	m := newMesh(t)
	m.send(shop...)
	m.send(call{from: "north/shop/catalog", to: "north/payments/ledger", service: "payments/ledger", port: 5432, count: 9, fate: "denied"})
	m.problems = []api.Problem{{ID: problem.Policy, Message: "NetworkPolicy payments/ledger is not enforced"}}
	down := api.Event{At: time.Now(), Kind: api.EventServiceDown, Cluster: "north", Service: "payments/ledger"}
	drained := api.Event{At: time.Now(), Kind: api.EventDrained, Cluster: "north", Reason: "moving the ledger"}
	m.troubled = []api.Event{down}
	m.events = []api.Event{down, drained}
	_, as := startShared(t, m.agent("north"))
	// The administrator's tabs fill the caches first.
	for _, path := range []string{"/map", "/services", "/", "/flows", "/policies"} {
		await(t, as("admin:@")+path, "payments")
	}
	await(t, as("payments:@")+"/flows", "ledger", redact.Others)
	await(t, as("shop:@")+"/flows?verdict=dropped", "catalog", redact.Others, "denied")
	await(t, as("shop:@")+"/services", "shop/cart")
	await(t, as("shop:@")+"/", "north is drained")
	await(t, as("payments:@")+"/", "payments/ledger is down")

	// It follows a few links to each page, so new pages are covered.
	queue := []string{"/"}
	visits := map[string]int{}
	for i := 0; i < len(queue); i++ {
		resp, page := get(t, http.MethodGet, as("shop:@")+queue[i])
		if resp.StatusCode != http.StatusOK || strings.Contains(page, "does not filter") {
			t.Errorf("%s: %s: %.2000s", queue[i], resp.Status, textOf(page))
		}
		if leak := regexp.MustCompile(`.{0,80}(payments|ledger|scanner).{0,80}`).FindString(page); leak != "" {
			t.Errorf("%s: %s", queue[i], leak)
		}
		for _, match := range pageLink.FindAllStringSubmatch(page, -1) {
			link := html.UnescapeString(match[1])
			if path, _, _ := strings.Cut(link, "?"); visits[path] < 6 && !slices.Contains(queue, link) {
				queue = append(queue, link)
				visits[path]++
			}
		}
	}
	if visits["/service"] == 0 {
		t.Errorf("visited only %v", visits)
	}

	// A guess gets the same page whether it is right or wrong.
	for _, path := range []string{
		"/flows?namespace=NS", "/flows?to-workload=APP", "/flows?service=NS/APP", "/flows?policy=NS/APP", "/flows?label=app=APP",
		"/map?namespace=NS", "/map?q=APP", "/services?q=NS", "/service?name=NS/APP",
		"/policy?cluster=north&kind=NetworkPolicy&namespace=NS&name=APP",
		"/denial?from=north/shop/catalog&to=north/NS/APP&port=5432&protocol=TCP",
	} {
		text := func(namespace, app string) string {
			_, page := get(t, http.MethodGet, as("shop:@")+strings.NewReplacer("NS", namespace, "APP", app).Replace(path))
			return regexp.MustCompile(`\d+`).ReplaceAllString(strings.NewReplacer(namespace, "NS", app, "APP").Replace(textOf(page)), "N")
		}
		var right, wrong string
		// A page may still be loading, or state a time.
		if !testenv.Poll(time.Minute, func() bool {
			right, wrong = text("payments", "ledger"), text("nonsense", "absent")
			return right == wrong && !strings.Contains(right, "Loading")
		}) {
			t.Errorf("%s:\n%s\n%s", path, right, wrong)
		}
	}
}

func TestSharedGatewayOfAnotherNamespace(t *testing.T) {
	m := newMesh(t)
	m.addGateway(-time.Hour)
	_, as := startShared(t, m.agent("east"))
	for user, hidden := range map[string]string{"shop": `infra|192\.0\.2\.10|shop-tls`, "infra": `shop/|checkout|frontend`} {
		for _, path := range []string{"/gateways", "/map?window=15m"} {
			page := await(t, as(user+":@")+path, redact.Others)
			if leak := regexp.MustCompile(`.{0,80}(` + hidden + `).{0,80}`).FindString(page); leak != "" {
				t.Errorf("%s sees in %s: %s", user, path, leak)
			}
		}
	}
}

func TestSharedGuard(t *testing.T) {
	_, as := startShared(t, newMesh(t).agent("east"))
	for _, c := range []struct {
		method, url string
		headers     []string
		want        int
	}{
		{"GET", as("shop:@"), nil, 200},
		{"GET", as("shop:@") + "/static/main.js", []string{"Host", "causeway-ui", "Origin", "https://tools.example.com"}, 200},
		{"GET", as("") + "/", nil, 401},
		{"GET", as(":@") + "/", nil, 403},
		{"GET", as("unknown:@") + "/", nil, 503},
		{"GET", as("admin:@") + "/", []string{"Sec-Fetch-Site", "cross-site", "Sec-Fetch-Mode", "cors"}, 403},
		{"POST", as("admin:@") + "/", nil, 405},
		{"GET", as("admin:@") + "map", nil, 404},
		{"GET", as("admin:@") + "//map", nil, 404},
	} {
		resp, body := get(t, c.method, c.url, c.headers...)
		if resp.StatusCode != c.want || (c.want != 200 && strings.Contains(body, "east")) {
			t.Errorf("%s %s %v: got %d, want %d", c.method, c.url, c.headers, resp.StatusCode, c.want)
		}
	}
}

func TestAudiencesAreBounded(t *testing.T) {
	s, _ := startShared(t, newMesh(t).agent("east"))
	first := s.audienceOf(Viewer{Namespaces: []string{"a", "b"}})
	for i := range 2 * maxAudiences {
		s.audienceOf(Viewer{Namespaces: []string{fmt.Sprint("team-", i)}})
		if s.audienceOf(Viewer{Namespaces: []string{"b", "a"}}) != first {
			t.Fatal("an audience in use was replaced")
		}
	}
	if len(s.audiences) != maxAudiences {
		t.Errorf("%d audiences", len(s.audiences))
	}
}

// A page that calls another method of the agent's client would fail in a shared UI.
func TestPagesUseOnlyFilteredRoutes(t *testing.T) {
	// Services is the fallback for agents that are too old to serve a shared UI.
	allowed := []string{
		"Status", "ServiceSummary", "ServiceNames", "Services", "PolicyStatus", "PolicyRules", "ExplainPolicy", "Gateways", "History",
	}
	files, _ := filepath.Glob("*.go")
	for _, name := range slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(file) {
			call, ok := node.(*ast.CallExpr)
			if !ok || len(call.Args) == 0 || fmt.Sprint(call.Args[0]) != "ctx" {
				continue
			}
			if method, ok := call.Fun.(*ast.SelectorExpr); ok && !slices.Contains(allowed, method.Sel.Name) {
				if _, isAPI := reflect.TypeFor[*api.Client]().MethodByName(method.Sel.Name); isAPI {
					t.Errorf("%s calls %s: add its route to api.UIRoutes and to package redact", name, method.Sel.Name)
				}
			}
		}
	}
}

func TestFollowedQueryEndsWithItsPermission(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var now atomic.Pointer[Viewer]
		now.Store(&Viewer{Namespaces: []string{"new", "shop"}})
		o := rechecked{
			Observer: flow.NewStore(flow.StoreConfig{Node: "east/node1", Capacity: 16}), viewer: Viewer{Namespaces: []string{"shop"}},
			permission: func(context.Context) (Viewer, error) { return *now.Load(), nil },
		}
		began := time.Now()
		time.AfterFunc(5*recheckEvery/2, func() { now.Store(&Viewer{Namespaces: []string{"new"}}) })
		err := o.Observe(t.Context(), flow.Query{Follow: true}, func(flow.Item) error { return nil })
		if took := time.Since(began); !errors.Is(err, errRevoked) || took != 3*recheckEvery {
			t.Errorf("after %v: %v", took, err)
		}
	})
}
