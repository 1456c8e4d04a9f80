package agent

import (
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"causeway/agent/internal/wallclock"
	"causeway/clustermesh/table/tabletest"
)

// A wiredPart is a call of start in wiring.go.
type wiredPart struct {
	name string
	// given has the fields that the call sets.
	given []string
}

func wiredParts(t *testing.T) (parts []wiredPart) {
	file, err := parser.ParseFile(token.NewFileSet(), "wiring.go", nil, 0)
	if err != nil {
		t.Fatal(err)
	}

	for node := range ast.Preorder(file) {
		literal, ok := node.(*ast.CompositeLit)
		if !ok || !strings.HasSuffix(types.ExprString(literal.Type), "Part") {
			continue
		}
		p := wiredPart{name: types.ExprString(literal.Type)}
		for _, field := range literal.Elts {
			p.given = append(p.given, types.ExprString(field.(*ast.KeyValueExpr).Key))
		}
		parts = append(parts, p)
	}
	return parts
}

// declaredDependencies returns the first paragraph of fields of each part.
func declaredDependencies(t *testing.T) map[string][]string {
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}

	paragraph := regexp.MustCompile(`(?m)^type (\w+Part) struct \{\n((?:\t.*\n)*)`)
	field := regexp.MustCompile(`(?m)^\t(\w+) `)
	all := map[string][]string{}
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, part := range paragraph.FindAllStringSubmatch(string(text), -1) {
			var names []string
			for _, match := range field.FindAllStringSubmatch(part[2], -1) {
				names = append(names, match[1])
			}
			all[part[1]] = names
		}
	}
	return all
}

// A dependency that wire omits would otherwise show only as a nil dereference in
// the code path that uses it.
func TestPartsHaveTheirDependencies(t *testing.T) {
	declared := declaredDependencies(t)
	for _, p := range wiredParts(t) {
		want := slices.Sorted(slices.Values(declared[p.name]))
		if got := slices.Sorted(slices.Values(p.given)); !slices.Equal(got, want) {
			t.Errorf("%s gets %v, but depends on %v", p.name, got, want)
		}
		delete(declared, p.name)
	}

	for name := range declared {
		t.Errorf("%s is never started", name)
	}
}

// After a failure, wire still reads the state of the parts that it skips.
func TestWireSurvivesAFailedPart(t *testing.T) {
	failure := errors.New("port in use")
	err := runParts(t.Context(), func(r *runner) {
		r.err = failure
		wire(r, Config{}, slog.New(slog.DiscardHandler), wallclock.Clock{}, tabletest.New(t))
	})
	if !errors.Is(err, failure) {
		t.Errorf("got error %v, want that of the part", err)
	}
}

// TestStartOrder lists the orders that the parts' dependencies do not imply.
func TestStartOrder(t *testing.T) {
	var names []string
	for _, p := range wiredParts(t) {
		names = append(names, p.name)
	}
	for _, order := range []struct{ first, then, why string }{
		{"tables", "socket", "the database stops last"},
		{"socket", "cilium", "a second agent must fail before it removes devices"},
		{"vxlanPort", "datapath", "the primary CNI plugin keeps its port"},
		{"vxlanPort", "boot", "a node that cannot run the agent keeps its CNI chain"},
		{"boot", "credentials", "etcd's volume may need a pod"},
		{"credentials", "etcd", "it writes the certificate that the etcd client reads"},
		{"renewal", "clusterID", "etcd may reject the current credential"},
		{"transit", "datapath", "transit links come up while the programs load"},
		{"wireGuard", "datapath", "userspace WireGuard starts while the programs load"},
		{"bigTCP", "gatewayPath", "the upkeep runs its checks in the order in which they were added"},
		{"xdsListener", "boot", "a port conflict must stop the agent before it changes the node"},
		{"policies", "pods", "a pod is admitted only once its policies apply"},
		{"outages", "peers", "it sets a callback of the probes, which the peers use at once"},
		{"pathCheck", "peers", "it sets another"},
		{"node", "handshakes", "it publishes new WireGuard keys"},
		{"handshakes", "peers", "other nodes learn of this run as early as possible"},
		{"peers", "reconcilers", "the first prune removes the state of clusters that are no longer peers"},
	} {
		first := slices.Index(names, order.first+"Part")
		then := slices.Index(names, order.then+"Part")
		if first < 0 || then < first {
			t.Errorf("%s must start before %s: %s", order.first, order.then, order.why)
		}
	}
}
