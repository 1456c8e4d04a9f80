//go:build linux && !client

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
)

func TestAgentCheckOnlyValidates(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "agent.yaml")
	write := func(path, text string) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	text := strings.ReplaceAll(`cluster: {name: east, podCIDRs: [10.1.0.0/16], serviceCIDRs: [100.64.64.0/18]}
node: {name: node1, address: 172.29.1.11, podCIDRs: [10.1.1.0/24]}
kvstore: {endpoints: ["https://172.29.1.2:2379"], caFile: DIR/ca, certFile: DIR/cert, keyFile: DIR/key}
`, "DIR", dir)
	write(file, text)
	if got := runCLI(t, nil, "agent", "--config", file, "--check"); got.code != cli.ExitFailed || !strings.Contains(got.err, "kvstore.caFile: open "+dir+"/ca") {
		t.Errorf("without certificates: %+v", got)
	}
	for _, name := range []string{"ca", "cert", "key"} {
		write(filepath.Join(dir, name), "")
	}
	if got := runCLI(t, nil, "agent", "--config", file, "--check"); got.code != cli.ExitOK || got.out != file+": valid configuration for node node1 of cluster east\n" {
		t.Errorf("got %+v", got)
	}
	write(file, strings.Replace(text, "10.1.1.0/24", "10.9.1.0/24", 1))
	if got := runCLI(t, nil, "agent", "--config", file, "--check"); got.code != cli.ExitFailed || !strings.Contains(got.err, "node.podCIDRs") {
		t.Errorf("a CIDR outside the cluster's: %+v", got)
	}
}
