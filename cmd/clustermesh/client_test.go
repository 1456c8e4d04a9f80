//go:build !linux || client

package main

import (
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
)

func TestNodeCommandsRequireLinux(t *testing.T) {
	for _, line := range []string{
		"agent --config agent.yaml", "controller --context east --gateway", "testbed up --kubernetes", "demo",
		"kvstore --data-dir x", "kvstore init --ca ca.crt", "prepare-node --undo",
	} {
		if got := runCLI(t, nil, strings.Fields(line)...); got.code != cli.ExitUsage || !strings.Contains(got.err, "needs Linux") {
			t.Errorf("%s: %+v", line, got)
		}
	}
}
