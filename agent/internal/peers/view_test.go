package peers

import (
	"errors"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/observe/api"
)

// The inbound path comes from the peer's recent report. Without one, it is not
// reported as healthy.
func TestInIsThePeersWord(t *testing.T) {
	p := &Peers{}
	c := &Channel{Cluster: "west"}
	now := time.Now()
	node := identity.NodeName{Cluster: "west", Node: "node2"}
	for _, test := range []struct {
		name string
		last report
		ok   bool
		want string
	}{
		{"not asked yet", report{}, false, ""},
		{"it has no echo yet", report{lastResponse: now, remote: peering.Report{Node: node, Last: -1, Loss: 100}}, false, ""},
		{"well", report{lastResponse: now, remote: peering.Report{Node: node, RTT: time.Millisecond}}, true, ""},
		{"it sees nothing", report{lastResponse: now, remote: peering.Report{Node: node, Last: -1, Problems: []string{"data path: no packet"}}}, false, "reported by west/node2: data path: no packet"},
		{"silent", report{lastResponse: now.Add(-time.Minute), err: errors.New("no route"), errAt: now}, false, "the peering API of west failed (no route)"},
		{"an old failure", report{err: errors.New("no route"), errAt: now.Add(-time.Minute)}, false, ""},
		{"an old complaint", report{lastResponse: now.Add(-time.Minute), remote: peering.Report{Problems: []string{"down"}}}, false, ""},
		{"left", report{lastResponse: now.Add(-time.Minute), err: records.ErrLeft, errAt: now}, false, "peer left"},
	} {
		path := p.inboundPath(c, test.last)
		if path.OK != test.ok || !strings.Contains(path.Problem, test.want) || (test.want == "" && path.Problem != "") {
			t.Errorf("%s: %+v, want %q", test.name, path, test.want)
		}
		if known := test.ok || test.name == "it sees nothing"; path.Known != known {
			t.Errorf("%s: known is %v", test.name, path.Known)
		}
	}
}

func TestGossipPlane(t *testing.T) {
	p := &Peers{cfg: Config{MeshPort: 7957}}
	pool := func(members ...gossip.MemberView) []gossip.PoolView {
		return []gossip.PoolView{{Name: "cluster"}, {Name: "mesh", Members: members}}
	}
	member := func(blocked bool) gossip.MemberView {
		return gossip.MemberView{
			Node: identity.NodeName{Cluster: "west", Node: "node1"}, RTT: time.Millisecond, UDPBlocked: blocked,
		}
	}
	reach := func(s identity.ReachState) []identity.Reach { return []identity.Reach{{Cluster: "west", State: s}} }
	for _, test := range []struct {
		name string
		o    gossip.Overview
		ok   bool
		want string
	}{
		{"well", gossip.Overview{Pools: pool(member(false)), Clusters: reach(identity.Reachable)}, true, "1 speakers"},
		{"UDP blocked", gossip.Overview{Pools: pool(member(true)), Clusters: reach(identity.Reachable)}, false, "UDP port 7957 is blocked"},
		{"one of two blocked", gossip.Overview{Pools: pool(member(true), member(false)), Clusters: reach(identity.Reachable)}, true, "2 speakers"},
		{"nobody there", gossip.Overview{Pools: pool()}, false, "port 7957 is open between the clusters for UDP and TCP"},
		{"no speaker itself", gossip.Overview{Pools: []gossip.PoolView{{Name: "cluster"}}, Clusters: reach(identity.Reachable)}, true, "according to this cluster's speakers"},
		{"unreachable", gossip.Overview{Pools: pool(member(false)), Clusters: reach(identity.Unreachable)}, false, "west is unreachable"},
	} {
		plane := p.gossipPlane("west", test.o)
		if plane.OK != test.ok || !strings.Contains(plane.Detail, test.want) {
			t.Errorf("%s: %+v, want %q", test.name, plane, test.want)
		}
	}
}

// An expired certificate on either side is reported ahead of its symptoms.
func TestCertificatesEnd(t *testing.T) {
	now := time.Now()
	authority, err := pki.NewAuthority("west", now)
	if err != nil {
		t.Fatal(err)
	}
	pair, err := authority.Issue(pki.Request{User: "peer-east-abc", Validity: time.Hour}, now)
	if err != nil {
		t.Fatal(err)
	}
	record := records.Peer{
		Cluster: identity.ClusterInfo{Name: "west"}, Cert: string(pair.Cert), UserExpires: now.Add(time.Hour),
	}
	for _, test := range []struct {
		after time.Duration
		want  string
	}{
		{0, ""},
		{90 * time.Minute, "this cluster's certificate for cluster west expired 30m"},
		{-3 * time.Hour, "is not valid before"},
	} {
		p := &Peers{cfg: Config{Now: func() time.Time { return now.Add(test.after) }}}
		if got := p.certProblem(record, &api.Peer{}); !strings.Contains(got, test.want) ||
			(test.want == "" && got != "") {
			t.Errorf("after %s: %q, want %q", test.after, got, test.want)
		}
	}
	record.UserExpires = now.Add(-time.Minute)
	p := &Peers{cfg: Config{Now: func() time.Time { return now }}}
	if got := p.certProblem(record, &api.Peer{}); !strings.Contains(got,
		"cluster west's certificate for this cluster expired 1m0s ago") {
		t.Errorf("the peer's certificate has ended: %q", got)
	}
	if got := p.clockProblem("west", 5*time.Minute); !strings.Contains(got, "5m0s ahead of") {
		t.Errorf("the clock: %q", got)
	}
	if got := p.clockProblem("west", -time.Second); got != "" {
		t.Errorf("a second is well, and it says %q", got)
	}
}
