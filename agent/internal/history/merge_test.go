package history

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"causeway/observe/api"
)

func TestMerge(t *testing.T) {
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	at := func(second int, kind api.EventKind) api.Event {
		return api.Event{At: start.Add(time.Duration(second) * time.Second), Kind: kind, Cluster: "east", Peer: "west"}
	}
	late := at(500, api.EventPeerLost)
	late.Late = true
	const lost, back = api.EventPeerLost, api.EventPeerReturned

	for name, test := range map[string]struct {
		a, b []api.Event
		want []string
	}{
		"clocks that differ by more than an outage lasts": {
			a:    []api.Event{at(0, lost), at(5, back), at(10, lost)},
			b:    []api.Event{at(20, lost), at(25, back), at(30, lost)},
			want: []string{"0s west is unreachable", "5s west is back", "10s west is unreachable"},
		},
		"a node that was cut off": {
			a:    []api.Event{at(0, lost), at(100, back), at(300, lost)},
			b:    []api.Event{at(301, lost)},
			want: []string{"0s west is unreachable (seen only by a)", "1m40s west is back (seen only by a)", "5m0s west is unreachable"},
		},
		"a node that started during the outage": {
			a: []api.Event{at(0, lost)}, b: []api.Event{late}, want: []string{"0s west is unreachable"},
		},
	} {
		running := start.Add(-time.Hour)
		var got []string
		all := []NodeEvents{{Node: "a", Events: test.a, Complete: running}, {Node: "b", Events: test.b, Complete: running}}
		for _, e := range Merge(all, start.Add(time.Hour)) {
			got = append(got, fmt.Sprint(e.At.Sub(start), " ", e.Describe()))
		}
		if !slices.Equal(got, test.want) {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

func TestServicesDoNotPushOutTheirCause(t *testing.T) {
	var j journal
	j.add(api.Event{Kind: api.EventPeerLost, Peer: "west"})
	for i := range 3 * MaxEvents {
		j.add(api.Event{Kind: api.EventFailover, Service: fmt.Sprint("shop/", i)})
	}

	events := j.since(time.Time{})
	if len(events) > MaxEvents || events[0].Peer != "west" || events[len(events)-1].Service != fmt.Sprint("shop/", 3*MaxEvents-1) {
		t.Errorf("the journal has %d events, from %+v to %+v", len(events), events[0], events[len(events)-1])
	}
}
