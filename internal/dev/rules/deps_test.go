package rules_test

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// heavy lists the dependencies that are slow to compile or link, and the only
// packages that may depend on them, directly or not. A trailing "/..." includes
// subfolders.
var heavy = []struct {
	prefix  string
	folders []string
	instead string
}{
	{
		prefix:  "go.etcd.io/etcd/server",
		folders: []string{"cmd/...", "k8s/internal/apitest", "kvstore/server", "testbed/bench/..."},
		instead: "dial an etcd with kvstore/etcd, or use kvstore/fake",
	},
	{
		prefix: "k8s.io/client-go",
		folders: []string{
			"agent", "agent/internal/health", "agent/internal/gate", "agent/internal/gateway/objects",
			"agent/internal/pods", "agent/internal/policies", "agent/internal/services", "cmd/...",
			"deploy/...", "k8s/gatewaycheck", "k8s/...", "testbed", "k8s/uiaccess",
			"agent/host/hostgroup", "agent/internal/hostservices", "testbed/saveddata/...", "testbed/bench/interfaces",
		},
		instead: "pass rows or API types, and keep the client in k8s/",
	},
}

// TestTransitiveImports complements TestImports, which sees direct imports only.
func TestTransitiveImports(t *testing.T) {
	list := exec.CommandContext(t.Context(), "go", "list", "-deps", "-f", `{{.ImportPath}} {{join .Imports " "}}`, "./...")
	list.Stderr = t.Output()
	out, err := list.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	for _, h := range heavy {
		// go list prints a package after its dependencies.
		chains := map[string]string{}
		for line := range strings.Lines(string(out)) {
			fields := strings.Fields(line)
			pkg := fields[0]
			imports := fields[1:]
			if under(pkg, h.prefix) {
				chains[pkg] = pkg
			} else if i := slices.IndexFunc(imports, func(p string) bool { return chains[p] != "" }); i >= 0 {
				chains[pkg] = pkg + " > " + chains[imports[i]]
			}
			folder, ours := strings.CutPrefix(pkg, module+"/")
			allowed := slices.ContainsFunc(h.folders, func(pattern string) bool {
				root, recursive := strings.CutSuffix(pattern, "/...")
				return folder == root || (recursive && under(folder, root))
			})
			if ours && chains[pkg] != "" && !allowed {
				t.Errorf("%s must not depend on %s; %s:\n%s", folder, h.prefix, h.instead, chains[pkg])
			}
		}
		for _, folder := range h.folders {
			if !strings.HasSuffix(folder, "/...") && chains[module+"/"+folder] == "" {
				t.Errorf("%s does not depend on %s: remove it from the list", folder, h.prefix)
			}
		}
	}
}

// TestDependencyBudget limits the source of other modules that the first build
// compiles. One import, such as client-go's clientset, can add minutes.
func TestDependencyBudget(t *testing.T) {
	const budgetMB = 40
	const files = `{{if and .Module (not .Module.Main)}}{{range .GoFiles}}{{$.Dir}}/{{println .}}{{end}}{{end}}`
	list := exec.CommandContext(t.Context(), "go", "list", "-deps", "-f", files, "./cmd/clustermesh")
	list.Stderr = t.Output()
	out, err := list.Output()
	if err != nil || len(out) == 0 {
		t.Fatalf("go list printed %d bytes: %v", len(out), err)
	}
	var mb float64
	for line := range strings.Lines(string(out)) {
		info, err := os.Stat(strings.TrimSpace(line))
		if err != nil {
			t.Fatal(err)
		}
		mb += float64(info.Size()) / 1e6
	}
	if mb > budgetMB {
		t.Errorf("the binary compiles %.1f MB of other modules, want at most %d: see docs/develop/architecture.md#build-time",
			mb, budgetMB)
	}
}
