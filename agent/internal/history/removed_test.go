package history

import (
	"testing"

	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
)

func TestOutageOfARemovedServiceIsNotCurrent(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t, nil, "east")
		a := b.start("node1")
		a.want()
		wantRemoved := func(want bool) {
			t.Helper()
			if e := a.NodeEvents(0).Events[0]; e.Removed != want {
				t.Fatalf("got %+v, want Removed to be %v", e, want)
			}
		}

		b.setReady("east", false)
		a.want("default/shop is down: east has no ready backend")
		wantRemoved(false)

		b.declare("east", func(s *lb.Service) { s.Global = false })
		a.want()
		wantRemoved(true)

		// It starts afresh, and so without a recovery.
		b.setReady("east", true)
		b.declare("east", func(*lb.Service) {})
		a.want()
		wantRemoved(true)
	})
}
