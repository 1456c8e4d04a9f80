package moves

import (
	"maps"
	"net/netip"
	"testing"
	"time"

	"causeway/identity"
)

func TestNews(t *testing.T) {
	now := time.Now()
	n := newOwnerChanges()
	a := netip.MustParseAddr("10.0.0.7")
	pod := func(name string, id identity.Number, created time.Time) identity.Endpoint {
		return identity.Endpoint{
			Namespace: "default", Name: name, Address: a, Identity: id, IfIndex: int(id), Created: created,
		}
	}
	type due = map[netip.Addr]identity.Number
	expect := func(when string, all bool, want due) {
		t.Helper()
		if got := n.take(now, all); !maps.Equal(got, want) {
			t.Errorf("%s: announces %v, want %v", when, got, want)
		}
	}
	old := pod("old", 300, now.Add(-time.Hour))
	n.record(old, false, now)
	expect("a pod from before the restart", true, nil)
	old.Identity = 301
	n.record(old, false, now)
	expect("new labels", true, nil)

	next := pod("next", 302, now)
	n.record(next, false, now)
	n.record(old, true, now)
	expect("the new owner arrives before the old one has gone", false, due{a: 302})
	expect("nothing new", false, nil)
	expect("the repetition", true, due{a: 302})
	next.Identity = 303
	n.record(next, false, now)
	expect("the repetition after new labels", true, due{a: 302})

	n.record(next, true, now)
	expect("a free address", false, due{a: identity.Unknown})
	now = now.Add(announceFor + time.Second)
	expect("much later", true, nil)
	if len(n.pods)+len(n.owners)+len(n.changes) != 0 {
		t.Errorf("state is left: %+v", n)
	}
}
