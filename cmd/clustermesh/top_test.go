package main

import (
	"encoding/json"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/observe/overview"
)

func TestTopOnce(t *testing.T) {
	agent := clitest.NewFakeAgent(t, map[string]string{"GET /v1/status": statusOK, "GET /v1/services/summary": `{}`})
	if got := runCLI(t, nil, "top", "--socket", agent.Socket); got.code != cli.ExitOK || !strings.HasPrefix(got.out, "MESH  ") || strings.Contains(got.out, "\x1b") {
		t.Errorf("in a pipe: %+v", got)
	}
	got := inClusters(t, []fakePod{{name: "east", socket: agent.Socket}, {name: "west", socket: "/nowhere"}}, "top", "--context", "east", "--context", "west", "-o", "json")
	var mesh overview.Mesh
	if err := json.Unmarshal([]byte(got.out), &mesh); err != nil || len(mesh.Clusters) == 0 || len(mesh.Problems) == 0 || !strings.HasPrefix(mesh.Problems[0], "west: ") {
		t.Errorf("as JSON, with one that does not answer: %v %+v", err, got)
	}
}

func TestTopUsesTheSummary(t *testing.T) {
	summary, _ := json.Marshal(overview.Summarize(clitest.TopViews()[0].Services, ""))
	a := clitest.NewFakeAgent(t, map[string]string{"GET /v1/status": statusOK, "GET /v1/services/summary": string(summary)})
	if got := runCLI(t, nil, "top", "--socket", a.Socket, "-o", "json"); !strings.Contains(got.out, "name-49") {
		t.Errorf("got %+v", got)
	}
}
