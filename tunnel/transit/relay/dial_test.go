package relay

import (
	"context"
	"testing"

	"causeway/tunnel/transit/internal/wire"
)

func TestDialerWakesAfterALinkCameAndWentBetweenTicks(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel() // run returns after one round.
	g := &grant{ctx: t.Context()}
	p := &peer{ctx: ended}
	p.settings.Store(&settings{addresses: []string{"127.0.0.1:1"}, keys: []*grant{g}})
	p.links.Store(new([]*path))
	d := &dialer{peer: p, kind: forStreams, changed: make(chan struct{}, 1)}
	d.tick()
	<-d.changed

	link := &path{kind: forStreams, grant: g, id: wire.IDOf("node1"), dialed: true}
	link.ctx, link.cancel = context.WithCancel(g.ctx)
	p.links.Store(&[]*path{link})
	d.run()
	link.close()

	d.tick()
	if len(d.changed) == 0 {
		t.Error("a link is missing, but the dialer has no timer and was not woken")
	}
}
