package health

import (
	"encoding/json"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/k8s/watch"
	"causeway/lb"
)

// Load balancers get the same responses as from kube-proxy.
func TestProxyHealth(t *testing.T) {
	tables := tabletest.New(t)
	synced := make(chan struct{})
	node := watch.OwnNode{}
	known := false
	last := ReadAnswers(filepath.Join(t.TempDir(), "agent.sock"), slog.New(slog.DiscardHandler))
	p := &Node{tables: tables, synced: synced, saved: last, node: func() (watch.OwnNode, bool) { return node, known }}
	pending := table.NewRow(lb.Frontend{})
	for _, step := range []struct {
		name           string
		change         func()
		healthz, livez int
	}{
		{"nothing is known, and nobody was here before", func() {}, 503, 503},
		{"what a former agent left", func() { last.set(nodeKey, savedResponse{}) }, 200, 200},
		{"all is known", func() {
			node.There = true
			known = true
			close(synced)
		}, 200, 200},
		{"the node is to be deleted", func() { node.Leaving = true }, 503, 200},
		{"it has no Node any more", func() { node = watch.OwnNode{} }, 503, 200},
		{"a change waits for the kernel", func() { node.There = true; tabletest.Put(t, tables, tables.Frontends, pending.Object) }, 200, 200},
		{"for too long", func() {
			txn := tables.DB.WriteTxn(tables.Frontends)
			defer txn.Commit()
			pending.Answer(&table.Status{Kind: table.Pending, At: time.Now().Add(-2 * healthzTimeout)})
			if _, _, err := tables.Frontends.Insert(txn, pending); err != nil {
				t.Fatal(err)
			}
		}, 503, 503},
		{"the kernel has refused it, as all nodes' may", func() { pending.Answer(&table.Status{Kind: table.Failed}) }, 200, 200},
	} {
		step.change()
		for path, want := range map[string]int{"/healthz": step.healthz, "/livez": step.livez} {
			answer := httptest.NewRecorder()
			p.handler().ServeHTTP(answer, httptest.NewRequest(http.MethodGet, path, nil))
			var expect map[string]any
			if err := json.Unmarshal(answer.Body.Bytes(), &expect); err != nil || expect["currentTime"] == nil ||
				expect["lastUpdated"] == nil || expect["healthy"] != (step.livez == 200) {
				t.Errorf("%s: %s says %s, %v", step.name, path, answer.Body, err)
			}
			if answer.Code != want || (expect["nodeEligible"] != nil) != (path == "/healthz") {
				t.Errorf("%s: %s answers %d %s, want %d", step.name, path, answer.Code, answer.Body, want)
			}
		}
	}
}

// A port conflict is reported with its fix, and does not stop the agent.
func TestHealthzPortTaken(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	p := &Node{address: taken.Addr().String(), log: slog.New(slog.DiscardHandler)}
	tabletest.Run(t, p.Run)
	for deadline := time.Now().Add(tabletest.Timeout); len(p.Problems()) == 0; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("that the port is taken is no problem")
		}
	}
	if got := p.Problems().Messages()[0]; !strings.Contains(got, "--healthz-port") || !strings.Contains(got, "kubernetes.healthz") {
		t.Errorf("the problem %q names no way out", got)
	}
	for _, wrong := range []string{"10256", "node1:10256", ":0", ":http", "no"} {
		if CheckAddress(wrong) == nil {
			t.Errorf("%q is taken for an address", wrong)
		}
	}
	for _, right := range []string{DefaultAddress, "172.29.1.11:10256", "[fd00::1]:80", healthzOff} {
		if err := CheckAddress(right); err != nil {
			t.Error(err)
		}
	}
}
