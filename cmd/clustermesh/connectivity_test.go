package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
)

func TestConnectivityRejectsBadUsage(t *testing.T) {
	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	text := `{"clusters": [{"name": "c", "cluster": {"server": "https://127.0.0.1:1"}}],
"contexts": [{"name": "east", "context": {"cluster": "c"}}, {"name": "west", "context": {"cluster": "c"}}]}`
	if err := os.WriteFile(kubeconfig, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	const both = "test --context east --context west "
	for line, want := range map[string]string{
		"test":                                "at least two clusters",
		"test --context east":                 "at least two clusters",
		"test --context east --context east":  "given twice",
		"test --context east --context north": `no context "north"`,
		both + "--skip pod-to-pod":            "must be one of",
		both + "--timeout 0":                  "must be positive",
		both + "--node node1":                 "--node-selector",
		both + "--node-selector a=(":          "node selector",
		"cleanup":                             "specify the clusters",
	} {
		got := runCLI(t, nil, append([]string{"connectivity", "--kubeconfig", kubeconfig}, strings.Fields(line)...)...)
		if got.code != cli.ExitUsage || !strings.Contains(got.err, want) {
			t.Errorf("%s: %+v", line, got)
		}
	}
}
