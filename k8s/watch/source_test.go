package watch

import (
	"context"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cilium/statedb"
	"golang.org/x/time/rate"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/clustermesh/table"
	"causeway/internal/dev/testenv"
	"causeway/k8s"
	"causeway/k8s/internal/apitest"
	"causeway/lb"
)

// harness is a Source that runs against a real API server.
type harness struct {
	*Source
	t        testing.TB
	api      *apitest.Server
	tables   *table.Tables
	refusals *table.Refusals
	stop     func()
}

func newHarness(t testing.TB, api *apitest.Server, kubeconfig string) *harness {
	t.Helper()
	tables, err := table.NewTables()
	if err != nil {
		t.Fatal(err)
	}
	h := &harness{t: t, api: api, tables: tables, refusals: table.NewRefusals()}
	log := slog.New(slog.DiscardHandler)
	if os.Getenv("CAUSEWAY_TEST_LOG") != "" {
		log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	h.Source, err = Connect(k8s.Config{
		Kubeconfig: kubeconfig, Node: "node1", Cluster: "east", ClusterID: 1, Tables: tables, Refusals: h.refusals, Version: "test", Log: log,
	})
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// run runs the source until the test ends, or stop is called.
func (h *harness) run() *harness {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- h.Source.Run(ctx) }()
	stopped := false
	h.stop = func() {
		if stopped {
			return
		}
		stopped = true
		cancel()
		if err := <-done; err != nil {
			h.t.Error(err)
		}
	}
	h.t.Cleanup(h.stop)
	return h
}

// waitTimeout limits the wait for an expected result.
const waitTimeout = 30 * time.Second

func (h *harness) waitSynced() *harness {
	h.t.Helper()
	select {
	case <-h.Synced():
	case <-time.After(waitTimeout):
		h.t.Fatalf("not synced: %+v", h.Status())
	}
	return h
}

// wait waits until ok reports nothing missing from the tables.
func (h *harness) wait(ok func(statedb.ReadTxn) (missing string)) {
	h.t.Helper()
	end := time.After(waitTimeout)
	for {
		read := h.tables.DB.ReadTxn()
		_, services := h.tables.Services.AllWatch(read)
		_, backends := h.tables.Backends.AllWatch(read)
		missing := ok(read)
		if missing == "" {
			return
		}
		select {
		case <-services:
		case <-backends:
		case <-time.After(20 * time.Millisecond): // rejections are not in a table, so poll
		case <-end:
			h.t.Fatal(missing)
		}
	}
}

func (h *harness) service(read statedb.ReadTxn, name lb.Name) *lb.Service {
	row, _, ok := h.tables.Services.Get(read, h.tables.Services.ByKey("east/"+name.String()))
	if !ok {
		return nil
	}
	return &row.Object
}

// backends lists a service's backends, ordered by address.
func (h *harness) backends(read statedb.ReadTxn, name lb.Name) []lb.Backend {
	list := h.tables.BackendsOf(read, name)
	slices.SortFunc(list, func(a, b lb.Backend) int { return a.Address.Compare(b.Address) })
	return list
}

// rejection returns why a Service is rejected, or "".
func (h *harness) rejection(name lb.Name) string {
	for _, r := range h.refusals.List() {
		if r.Key == rejectionKey(name) {
			return r.Reason
		}
	}
	return ""
}

// namespace creates a namespace for a test.
func (h *harness) namespace(name string) string {
	h.t.Helper()
	_, err := h.api.Client.CoreV1().Namespaces().Create(h.t.Context(),
		&corev1.Namespace{Name: name}, metav1.CreateOptions{})
	if err != nil {
		h.t.Fatal(err)
	}
	return name
}

// A burst of changes is applied in one transaction and in order, and a later
// list supersedes it.
func TestChangesAreGathered(t *testing.T) {
	s, tables := benchSource(t)
	s.txnLimiter = rate.NewLimiter(rate.Every(200*time.Millisecond), 2)
	into := s.serviceStore()
	into.ctx = t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	names := func() (list []string) {
		for row := range tables.Services.All(tables.DB.ReadTxn()) {
			list = append(list, row.Object.Name.Name)
		}
		return list
	}
	for i, name := range []string{"a", "b", "c", "d"} {
		must(into.Add(wire(benchService(name, i))))
	}
	must(into.Delete(wire(benchService("a", 0))))
	must(into.Delete(wire(benchService("d", 3))))
	must(into.Add(wire(benchService("d", 4))))
	if got := names(); !slices.Equal(got, []string{"a", "b"}) {
		t.Fatalf("the tables have %v at once, want what comes before the first pause", got)
	}
	_, changed := tables.Services.AllWatch(tables.DB.ReadTxn())
	<-changed
	if got := names(); !slices.Equal(got, []string{"b", "c", "d"}) {
		t.Fatalf("the tables have %v after one more transaction", got)
	}
	must(into.Add(wire(benchService("e", 5))))
	must(into.Replace([]any{wire(benchService("b", 1))}, ""))
	if got := names(); !slices.Equal(got, []string{"b"}) {
		t.Fatalf("the tables have %v after a list of b alone", got)
	}
}

// TestAgainstAPIServer checks the rows for objects applied to a real API server.
func TestAgainstAPIServer(t *testing.T) {
	testenv.Merge(t, testenv.Kubernetes)
	api := apitest.Start(t)
	h := newHarness(t, api, api.Kubeconfig(t, apitest.AdminToken)).run().waitSynced()
	t.Run("Services", func(t *testing.T) { testServices(t, h) })
	t.Run("Annotations", func(t *testing.T) { testAnnotations(t, h) })
	t.Run("EndpointSlices", func(t *testing.T) { testEndpointSlices(t, h) })
	t.Run("LargeSlice", func(t *testing.T) { testLargeSlice(t, h) })
	t.Run("Pods", func(t *testing.T) { testPods(t, h) })
	t.Run("CiliumEnvoy", func(t *testing.T) { testCiliumEnvoy(t, h) })
	t.Run("Refused", func(t *testing.T) { testRefused(t, api) })
}

func TestConnectRefuses(t *testing.T) {
	dir := t.TempDir()
	write := func(name, content string) string {
		file := dir + "/" + name
		if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	const good = `{apiVersion: v1, kind: Config, clusters: [{name: c, cluster: {server: "https://user:hidden@127.0.0.1:1/prefix"}}], ` +
		`users: [{name: u, user: {token: hidden}}], contexts: [{name: east, context: {cluster: c, user: u}}], current-context: east}`
	for name, tc := range map[string]struct {
		cfg  k8s.Config
		want string
	}{
		"no file": {k8s.Config{Kubeconfig: dir + "/none"}, "no such file"},
		"not one": {k8s.Config{Kubeconfig: write("bad", "users: [{user: {token: [hidden]}}]")}, "is not a kubeconfig"},
		"context": {
			k8s.Config{Kubeconfig: write("good", good), Context: "west"},
			`context "west" does not exist; it has the contexts east`,
		},
		"both":         {k8s.Config{Kubeconfig: dir + "/good", InCluster: true}, "remove one"},
		"in a cluster": {k8s.Config{InCluster: true}, "set kubeconfig"},
	} {
		_, err := Connect(tc.cfg)
		switch {
		case err == nil || !strings.Contains(err.Error(), tc.want):
			t.Errorf("%s: got %v, want %q", name, err, tc.want)
		case strings.Contains(err.Error(), "hidden"):
			t.Errorf("%s: a secret is in the error: %v", name, err)
		}
	}
	s, err := Connect(k8s.Config{Kubeconfig: dir + "/good", Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	if got := s.Status(); got.Server != "https://127.0.0.1:1/prefix" || got.Connected || got.Synced {
		t.Errorf("got %+v", got)
	}
}
