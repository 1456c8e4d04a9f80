package main

import (
	"context"
	"net"
	"strings"
	"testing"
)

// dialTo connects to a socket.
func dialTo(socket string) func(context.Context) (net.Conn, error) {
	return func(ctx context.Context) (net.Conn, error) { return new(net.Dialer).DialContext(ctx, "unix", socket) }
}

const (
	flowNodes = `[{"cluster":"east","name":"node1"},{"cluster":"east","name":"node2"},{"cluster":"west","name":"node1"}]`
	flowsOK   = `[{"from":{"identity":65792,"cluster":"east","labels":{"io.kubernetes.pod.namespace":"shop","app":"web"}},
"to":{"identity":131329,"cluster":"west","labels":{"io.kubernetes.pod.namespace":"pay","app":"api"}},"protocol":"TCP","port":8080,"count":3,"last":"2025-06-01T11:59:00Z"},
{"from":{"identity":2},"to":{"identity":131329,"cluster":"west","labels":{"io.kubernetes.pod.namespace":"pay","app":"api"}},"protocol":"TCP","port":8080,"count":1,"last":"2025-06-01T11:59:30Z"}]`
)

// TestFlows sums up what the nodes of a cluster have seen, and says which could not be asked.
func TestFlows(t *testing.T) {
	agent := newFakeAgent(t, map[string]string{"GET /v1/status": statusOK, "GET /v1/nodes": flowNodes, "GET /v1/flows": flowsOK})
	pods := []podOf{{name: "east", socket: agent.socket}}
	got := inClusters(t, pods, "flows", "--context", "east")
	want := `FROM            TO             PORT      COUNT  LAST
east: shop/web  west: pay/api  8080/TCP  6      1m ago
world           west: pay/api  8080/TCP  2      30s ago
`
	if got != (result{exitOK, want, ""}) {
		t.Errorf("got %+v", got)
	}
	if got := inClusters(t, pods, "flows", "web", "--context", "east"); got.code != exitOK || strings.Contains(got.out, "world") || !strings.Contains(got.out, "shop/web") {
		t.Errorf("by name: %+v", got)
	}
	if got := inClusters(t, pods, "flows", "-n", "default", "--context", "east"); got.code != exitOK || strings.Contains(got.out, "pay") {
		t.Errorf("of a namespace: %+v", got)
	}
	got = cli(t, nil, "flows", "--socket", agent.socket)
	if got.code != exitFailed || !strings.Contains(got.out, "shop/web") || !strings.Contains(got.err, "node2: unreachable from here") {
		t.Errorf("on a machine: %+v", got)
	}
}
