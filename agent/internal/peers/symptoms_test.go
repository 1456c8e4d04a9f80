package peers

import (
	"context"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/endpointcheck"
	"causeway/observe/api"
)

func TestReportOfACutOffNodeIsNotItsClusters(t *testing.T) {
	tables := tabletest.New(t)
	p := &Peers{cfg: Config{Tables: tables}}
	c := &Channel{Cluster: "west"}
	last := report{lastResponse: time.Now(), remote: peering.Report{
		Node: identity.NodeName{Cluster: "west", Node: "node2"}, Loss: 100,
		Problems: []string{"no reply from east/node1"}, Code: api.CodeNoReply,
	}}
	if in := p.inbound(c, last, api.Path{OK: true}); in.Problem == "" {
		t.Errorf("from a reachable node: %+v", in)
	}
	tabletest.Put(t, tables, tables.Liveness, identity.Liveness{
		Cluster: "west", Node: "node2", ProbeFailed: time.Now(),
	})
	if in := p.inbound(c, last, api.Path{OK: true}); in.Problem != "" || in.Loss != 0 {
		t.Errorf("from an unreachable node: %+v", in)
	}
}

func TestPeerThatMostSpeakersHaveLost(t *testing.T) {
	p := &Peers{cfg: Config{MeshPort: 7957}}
	o := gossip.Overview{
		Clusters: []identity.Reach{{
			Cluster: "west", State: identity.Unreachable, Votes: map[string]bool{"a": false, "b": false, "c": true},
		}},
		Nodes: []gossip.NodeOverview{{Cluster: "west", Probe: identity.ProbeUnreachable}},
	}
	if plane := p.gossipPlane("west", o); plane.OK {
		t.Errorf("lost here too: %+v", plane)
	}
	o.Nodes[0].Probe = identity.ProbeReachable
	if plane := p.gossipPlane("west", o); !plane.OK {
		t.Errorf("reachable from here: %+v", plane)
	}
	empty := p.gossipPlane("west", gossip.Overview{Pools: []gossip.PoolView{{Name: "mesh"}}})
	if got := withoutPortAdvice("west", empty); strings.Contains(got, "7957") || !strings.Contains(got, "no node") {
		t.Errorf("without the advice: %q", got)
	}
}

func TestSilenceOnAllPortsBlamesNone(t *testing.T) {
	check := func(name string, outcome peercheck.Outcome, detail string) peercheck.Check {
		return peercheck.Check{Name: name, From: "east", To: "west", Outcome: outcome, Detail: detail}
	}
	checks := []peercheck.Check{
		{Name: peercheck.CheckStore, From: "east", To: "east", Outcome: peercheck.OK},
		check(peercheck.CheckTCP, peercheck.Failed, endpointcheck.ErrNoResponse.Error()+" within 1.5s"),
		check(peercheck.CheckAPI, peercheck.Failed, "no response"),
	}
	if got := blackout("east/node4", checks); !strings.HasPrefix(got, "no packets get through between east/node4") {
		t.Errorf("nothing responds: %q", got)
	}
	if got := blackout("east/node4", append(checks, check(peercheck.CheckGossipTCP, peercheck.OK, ""))); got != "" {
		t.Errorf("gossip responds: %q", got)
	}
}

func TestOnlyTroubleshootChecksAllNodes(t *testing.T) {
	cfg := Config{CheckNodes: func(context.Context, string) (string, string) { return "west/node2", "no route" }}
	if checks := withNodesCheck(nil, cfg, "west", true); len(checks) > 0 {
		t.Error("one broken node would fail connect")
	}
	if got := withNodesCheck(nil, cfg, "west", false)[0].try(t.Context()); got.err == nil || got.cause != "no route" {
		t.Errorf("got %+v", got)
	}
}
