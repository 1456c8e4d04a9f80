package main

import (
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
)

const (
	flowNodes = `[{"cluster":"east","name":"node1"},{"cluster":"east","name":"node2"},{"cluster":"west","name":"node1"}]`
	flowsOK   = `[{"from":{"identity":65792,"cluster":"east","labels":{"io.kubernetes.pod.namespace":"shop","app":"web"}},
"to":{"identity":131329,"cluster":"west","labels":{"io.kubernetes.pod.namespace":"pay","app":"api"}},"protocol":"TCP","port":8080,"count":3,"last":"2025-06-01T11:59:00Z"},
{"from":{"identity":2},"to":{"identity":131329,"cluster":"west","labels":{"io.kubernetes.pod.namespace":"pay","app":"api"}},"protocol":"TCP","port":8080,"count":1,"last":"2025-06-01T11:59:30Z"}]`
)

// flows aggregates all nodes of a cluster, and names the unreachable ones.
func TestFlows(t *testing.T) {
	agent := clitest.NewFakeAgent(t, map[string]string{"GET /v1/status": statusOK, "GET /v1/nodes": flowNodes, "GET /v1/flows": flowsOK})
	pods := []fakePod{{name: "east", socket: agent.Socket}}
	got := inClusters(t, pods, "flows", "--context", "east")
	want := `FROM            TO             PORT      COUNT  LAST
east: shop/web  west: pay/api  8080/TCP  6      1m ago
world           west: pay/api  8080/TCP  2      30s ago
`
	if got != (result{cli.ExitOK, want, ""}) {
		t.Errorf("got %+v", got)
	}
	if got := inClusters(t, pods, "flows", "web", "--context", "east"); got.code != cli.ExitOK || strings.Contains(got.out, "world") || !strings.Contains(got.out, "shop/web") {
		t.Errorf("by name: %+v", got)
	}
	if got := inClusters(t, pods, "flows", "-n", "default", "--context", "east"); got.code != cli.ExitOK || strings.Contains(got.out, "pay") {
		t.Errorf("of a namespace: %+v", got)
	}
	got = runCLI(t, nil, "flows", "--socket", agent.Socket)
	if got.code != cli.ExitFailed || !strings.Contains(got.out, "shop/web") || !strings.Contains(got.err, "node2: unreachable from here") {
		t.Errorf("on a machine: %+v", got)
	}
}
