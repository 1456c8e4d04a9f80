package links

import (
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/identity"
)

// linkTo returns Links with the given pod MTU and one link, to west.
func linkTo(mtu int, state linkState) *Links {
	return &Links{
		cfg:   Config{MTU: mtu, Closed: func(identity.Node, time.Time) string { return "UDP port 4789" }},
		links: map[string]*link{"west": {state: state}},
	}
}

// The data path is healthy only if echoes are answered. Otherwise the problem
// names the port or the packet size.
func TestPathSaysWhatIsBroken(t *testing.T) {
	now := time.Now()
	old := now.Add(-time.Minute)
	for _, test := range []struct {
		name    string
		state   linkState
		gossips bool
		want    string // substring of the problem; empty if healthy
	}{
		{"well", linkState{opened: old, lastProbe: now, lastReply: now, mtu: 1450}, true, ""},
		{"silent", linkState{opened: old, lastProbe: now, lastReply: now.Add(-10 * time.Second)}, false, "UDP port 4789 must be open"},
		{"dropped", linkState{opened: old, lastProbe: now}, true, "other traffic gets through, so it is being filtered"},
		{"narrow", linkState{opened: old, lastProbe: now, lastReply: now, limit: 1350, mtu: 1350}, true, ""},
		{"too narrow", linkState{opened: old, lastProbe: now, lastReply: now, belowMinMTU: true}, true, "576-byte packets do not reach"},
		{"nobody", linkState{opened: old}, false, "no known node of the peer"},
	} {
		path := linkTo(1450, test.state).Path("west", test.gossips)
		if path.OK != (test.want == "") || !strings.Contains(path.Problem, test.want) ||
			(test.want == "") != (path.Problem == "") {
			t.Errorf("%s: %+v, want %q", test.name, path, test.want)
		}
	}
	// No problem is reported at first, when the peer may not know of this node yet.
	joined := linkTo(1450, linkState{opened: now, lastProbe: now, window: []echoResult{{ok: false}}}).Path("west", true)
	if joined.OK || joined.Known || joined.Problem != "" {
		t.Errorf("the first echo is under way, and it says %+v", joined)
	}
	fresh := linkTo(1450, linkState{opened: now}).Path("west", true)
	if fresh.OK || fresh.Known || fresh.Problem != "" {
		t.Errorf("nothing was tried yet, and it says %+v", fresh)
	}
}

// A peer with a reduced path MTU is still connected. The note is marked as new
// for a while, and remains as long as the limit does.
func TestNarrowedPathIsNews(t *testing.T) {
	now := time.Now()
	healthy := linkState{opened: now.Add(-time.Hour), lastProbe: now, lastReply: now, mtu: 1390}
	narrow := healthy
	narrow.mtu = 1250
	narrow.limit = 1250
	narrow.prevLimit = 1390
	for _, test := range []struct {
		name  string
		state linkState
		ago   time.Duration
		note  string
		isNew bool
	}{
		{"just now", narrow, time.Second, "reduced to 1250 bytes for this peer because larger packets, up to 1390, are dropped", true},
		{"and IPv6 has to know", narrow, time.Second, "IPv6 needs 1280", true},
		{"long ago", narrow, time.Hour, "reduced to 1250 bytes", false},
		{"well again", linkState{opened: healthy.opened, lastProbe: now, lastReply: now, mtu: 1390, prevLimit: 1250}, time.Minute, "restored to the full 1390 bytes", true},
		{"well again long ago", linkState{opened: healthy.opened, lastProbe: now, lastReply: now, mtu: 1390, prevLimit: 1250}, time.Hour, "", false},
	} {
		test.state.limitChanged = now.Add(-test.ago)
		path := linkTo(1390, test.state).Path("west", true)
		if !path.OK || path.Problem != "" || path.NoteIsNew != test.isNew || path.Narrowed != (test.state.limit > 0) ||
			path.MTU != test.state.mtu {
			t.Errorf("%s: %+v", test.name, path)
		}
		if !strings.Contains(path.Note, test.note) || (test.note == "" && path.Note != "") {
			t.Errorf("%s: %q, want %q", test.name, path.Note, test.note)
		}
	}
}

// The losses of a node that is no longer probed do not count against the link.
func TestWhoHasDiedLosesNothing(t *testing.T) {
	nodes := []identity.Node{{Cluster: "west", Name: "node1"}, {Cluster: "west", Name: "node2"}}
	l := &link{state: linkState{window: slices.Repeat([]echoResult{
		{node: nodes[0].NodeName(), ok: true}, {node: nodes[1].NodeName(), ok: false},
	}, 2)}}
	l.retainNodes(nodes)
	if l.snapshot().loss() != 50 {
		t.Errorf("with both: %v %%", l.snapshot().loss())
	}
	l.retainNodes(nodes[:1])
	if l.snapshot().loss() != 0 {
		t.Errorf("with one: %v %%", l.snapshot().loss())
	}
}
