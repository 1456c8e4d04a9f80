package main

import (
	"strings"
	"testing"
)

func TestClusterDrain(t *testing.T) {
	a := newFakeAgent(t, map[string]string{
		"POST /v1/drain/cluster/east":   `{"cluster":"east","drained":true,"changed":true,"services":3,"remaining":["web/db"],"olderPeers":["north"]}`,
		"DELETE /v1/drain/cluster/east": `{"cluster":"east","changed":true,"services":3}`,
	})
	if got := cli(t, nil, "drain", "--cluster", "", "--socket", a.socket); got.code != exitNotAsked || len(a.asked) > 0 {
		t.Errorf("an empty name: %+v, and the agent was asked %q", got, a.asked)
	}
	got := cli(t, nil, "drain", "--cluster", "east", "--socket", a.socket)
	if got.code != exitOK || !strings.Contains(got.out, "2 of its 3 global Services") ||
		!strings.Contains(got.err, "no ready backend elsewhere: web/db") || !strings.Contains(got.err, "peer north runs a version before 0.3.0") {
		t.Errorf("drain: %+v", got)
	}
	if got := cli(t, nil, "drain", "--undo", "--cluster", "east", "--socket", a.socket); got.code != exitOK || !strings.Contains(got.out, "back in service") || got.err != "" {
		t.Errorf("undo: %+v", got)
	}
}
