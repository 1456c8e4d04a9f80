package main

import (
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
)

func TestClusterDrain(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{
		"POST /v1/drain/cluster/east":   `{"cluster":"east","drained":true,"changed":true,"services":3,"remaining":["web/db"]}`,
		"DELETE /v1/drain/cluster/east": `{"cluster":"east","changed":true,"services":3}`,
	})
	if got := runCLI(t, nil, "drain", "--cluster", "", "--socket", a.Socket); got.code != cli.ExitUsage || len(a.Requests) > 0 {
		t.Errorf("an empty name: %+v, and the agent received %q", got, a.Requests)
	}
	got := runCLI(t, nil, "drain", "--cluster", "east", "--socket", a.Socket)
	if got.code != cli.ExitOK || !strings.Contains(got.out, "2 of its 3 global Services") ||
		!strings.Contains(got.err, "no ready backend elsewhere: web/db") {
		t.Errorf("drain: %+v", got)
	}
	if got := runCLI(t, nil, "drain", "--undo", "--cluster", "east", "--socket", a.Socket); got.code != cli.ExitOK || !strings.Contains(got.out, "back in service") || got.err != "" {
		t.Errorf("undo: %+v", got)
	}
}
