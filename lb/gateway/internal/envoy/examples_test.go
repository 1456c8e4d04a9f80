package envoy_test

import (
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/lb/gateway"
	"causeway/lb/gateway/envoyconfig"
)

// ciliumExamples returns the Envoy configurations in the examples and the manual of
// Cilium's Go module, by file name.
func ciliumExamples(t *testing.T) map[string]string {
	out, err := exec.CommandContext(t.Context(), "go", "list", "-m", "-f", "{{.Dir}}",
		"github.com/cilium/cilium").Output()
	if err != nil {
		t.Fatal(err)
	}
	module := os.DirFS(strings.TrimSpace(string(out)))
	examples := map[string]string{}
	kind := regexp.MustCompile(`(?m)^kind: "?Cilium(Clusterwide)?EnvoyConfig`)
	for _, folder := range []string{"examples", "Documentation"} {
		err := fs.WalkDir(module, folder, func(name string, _ fs.DirEntry, err error) error {
			if err != nil || (path.Ext(name) != ".yaml" && path.Ext(name) != ".yml") {
				return err
			}
			text, err := fs.ReadFile(module, name)
			if kind.Match(text) {
				examples[path.Base(name)] = string(text)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return examples
}

// TestCiliumExamples checks each example against what Cilium's manual says of it.
func TestCiliumExamples(t *testing.T) {
	served := map[string]func(*testing.T, bool, gateway.Object) *mesh{
		"envoy-traffic-management-test.yaml": trafficManagement,
		"envoy-helloworld-v1-90-v2-10.yaml":  trafficShifting,
		"envoy-circuit-breaker.yaml":         circuitBreaking,
	}
	rejected := map[string][]string{
		"envoy-admin-listener.yaml":              {"spec.resources[0].address"},
		"envoy-admin-listener-nodeselector.yaml": {"spec.nodeSelector", "spec.resources[0].address"},
		"envoy-prometheus-metrics-listener.yaml": {"spec.resources[0].address"},
	}
	examples := ciliumExamples(t)
	want(t, "examples", len(examples), len(served)+len(rejected))
	for name, text := range examples {
		t.Run(name, func(t *testing.T) {
			o := parse(t, text)
			report, rows := translate(o)
			if check := served[name]; check != nil {
				bothVersions(t, func(t *testing.T, http2 bool) { report = check(t, http2, o).report })
			} else if rejected[name] == nil || report.Verdict != envoyconfig.Ignored || len(rows) > 0 {
				t.Errorf("it %s, with %d rows", report.Verdict, len(rows))
			}
			var paths []string
			for _, f := range report.Findings {
				paths = append(paths, f.Path)
			}
			for _, path := range rejected[name] {
				if !slices.Contains(paths, path) {
					t.Errorf("%s is not rejected: %v", path, report.Findings)
				}
			}
			t.Logf("%s: %s %s", name, report.Verdict, strings.Join(paths, ", "))
		})
	}
}

func TestTheManualsExample(t *testing.T) {
	page, err := os.ReadFile("../../../../docs/use/envoy.md")
	if err != nil {
		t.Fatal(err)
	}
	_, example, _ := strings.Cut(string(page), "```yaml\n")
	example, _, _ = strings.Cut(example, "```")
	m := serveObjects(t, false, []service{{name: "cart"}, {name: "cart-v2"}},
		parse(t, strings.ReplaceAll(example, "shop", "default")))
	want(t, "verdict", m.report.Verdict, envoyconfig.Works)
	wantShare(t, m.tally(100, "GET cart/"), "cart-v2 /", 10)
}

// failing responds with a status to the next requests, and then like a reporter.
func failing(name string, status int, failures *atomic.Int32) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if failures.Add(-1) >= 0 {
			w.WriteHeader(status)
			return
		}
		failures.Store(0)
		reporter(name)(w, r)
	}
}

// Requests to either Service are split evenly, /foo becomes /, and 5xx is retried
// three times.
func trafficManagement(t *testing.T, http2 bool, o gateway.Object) *mesh {
	var failures atomic.Int32
	var services []service
	for _, name := range []string{"echo-service-1", "echo-service-2"} {
		services = append(services, service{name: name, handlers: []http.HandlerFunc{failing(name, 500, &failures)}})
	}
	m := serveObjects(t, http2, services, o)
	want(t, "verdict", m.report.Verdict, envoyconfig.Works)
	for _, s := range services {
		counts := m.tally(100, "GET "+s.name+"/foo")
		wantShare(t, counts, "echo-service-1 /", 50)
		wantShare(t, counts, "echo-service-2 /", 50)
	}
	want(t, "a longer path", m.send("GET echo-service-1/food/x?q=1").seen.URI, "/?q=1")
	want(t, "another path", m.send("GET echo-service-1/bar").seen.URI, "/bar")
	for n, status := range map[int32]int{3: 200, 4: 500} {
		// On a busy machine, the example's per_try_timeout can use up an attempt.
		testenv.Eventually(t, fmt.Sprint(status, " after ", n, " failures"), func() bool {
			failures.Store(n)
			return m.send("POST echo-service-1/ body").StatusCode == status
		})
	}
	return m
}

// 90% of the requests go to v1, and 10% to v2.
func trafficShifting(t *testing.T, http2 bool, o gateway.Object) *mesh {
	m := serveObjects(t, http2, []service{{name: "helloworld"}, {name: "helloworld-v1"}, {name: "helloworld-v2"}}, o)
	want(t, "verdict", m.report.Verdict, envoyconfig.Works)
	counts := m.tally(200, "GET helloworld/hello")
	wantShare(t, counts, "helloworld-v1 /hello", 180)
	wantShare(t, counts, "helloworld-v2 /hello", 20)
	m.expect("helloworld-v2 /hello", "GET helloworld-v2/hello")
	return m
}

// While two requests are in progress, others get 503.
func circuitBreaking(t *testing.T, http2 bool, o gateway.Object) *mesh {
	arrived := make(chan struct{})
	release := make(chan struct{})
	m := serveObjects(t, http2, []service{{name: "echo-service", handlers: []http.HandlerFunc{
		func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/slow" {
				arrived <- struct{}{}
				<-release
			}
			reporter("echo-service")(w, r)
		},
	}}}, o)
	want(t, "verdict", m.report.Verdict, envoyconfig.Differs)
	statuses := make(chan int, 2)
	for range 2 {
		go func() { statuses <- m.send("GET echo-service/slow").StatusCode }()
		select {
		case <-arrived:
		case status := <-statuses:
			close(release)
			t.Fatalf("a request within the limit got %d", status)
		}
	}
	want(t, "503s beyond the limit", m.tally(5, "GET echo-service/")["503"], 5)
	close(release)
	want(t, "the first two", <-statuses+<-statuses, 400)
	testenv.Eventually(t, "the breaker closes", func() bool { return m.send("GET echo-service/").StatusCode == 200 })
	return m
}
