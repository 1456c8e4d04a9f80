package datapath_test

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/policy"
)

func TestCachedAnswersKeepTheirExpiry(t *testing.T) {
	n := newMesh(t, options{}, 1).nodes[0]
	client := n.addPod(300)
	other := n.addPod(301)
	client.restrict(t, other, 2)
	other.restrict(t, client, 2)
	view := n.dp.Policies().View()
	addresses := []netip.Addr{netip.MustParseAddr("2001:db8::1"), netip.MustParseAddr("198.18.0.1")}
	for range 600 { // more than one batch
		addresses = append(addresses, addresses[len(addresses)-1].Next())
	}
	must(t, view.RecordAnswer(client.addr(), "a.example.", addresses, time.Hour)) // before the cache exists
	must(t, view.CacheAnswers())
	must(t, view.RecordAnswer(client.addr(), "A.example.", addresses, time.Hour))
	must(t, view.RecordAnswer(client.addr(), "a.example.", addresses, time.Second))
	for id := policy.ID(100); id <= 400; id += 10 { // more edits than an address has slots
		patterns := map[policy.ID]policy.Pattern{id: "*.example", id + 2: "a.example", id + 4: "b.example"}
		must(t, view.Readmit(map[int]map[policy.ID]policy.Pattern{
			client.row.IfIndex: patterns, other.row.IfIndex: patterns,
		}))
	}
	var now unix.Timespec
	must(t, unix.ClockGettime(unix.CLOCK_MONOTONIC, &now))
	for _, c := range []struct {
		pod     *pod
		id      policy.ID
		minutes uint32
		want    bool
	}{
		{client, 400, 30, true}, {client, 402, 30, true}, {client, 400, 61, false}, {client, 404, 0, false},
		{other, 400, 0, false},
	} {
		for _, a := range addresses {
			s, err := view.Standing(&policy.Flow{Pod: c.pod.addr(), Peer: a, Began: uint32(now.Sec) + 60*c.minutes})
			if err != nil || slices.Contains(s.Peers, c.id) != c.want {
				t.Fatalf("%s to %s in %d minutes: peers %v, %v; want %d among them: %v",
					c.pod.addr(), a, c.minutes, s.Peers, err, c.id, c.want)
			}
		}
	}
}
