package relay

import (
	"testing"
	"time"

	"causeway/tunnel/transit/internal/wire"
)

func TestFirstLinkAfterAnOutageIsUsedAtOnce(t *testing.T) {
	const rtt = 600 * time.Millisecond
	p := &peer{}
	open := func(k kind, others ...*path) *path {
		link := &path{kind: k, ctx: t.Context(), handshakeRTT: rtt}
		p.presume(link, others)
		return link
	}
	if open(overTCP).working() {
		t.Error("a TCP link is up before its first probe")
	}
	first := open(overUDP)
	if !first.working() {
		t.Fatal("the first UDP link waits for a probe")
	}

	// A firewall passes handshakes only.
	now := time.Now()
	probed(&first.health, &now, downAfter+int(2*rtt/tick)+1, 0, func(int) bool { return true })
	if first.working() {
		t.Error("a link that answers no probe stays up")
	}
	if open(overUDP, first).working() {
		t.Error("its replacement is up too, so the path flaps")
	}

	p.receive(first, wire.Header{Kind: wire.Pong}, wire.Single(make([]byte, tokenSize)))
	tcp := open(overTCP)
	tcp.up.Store(true)
	if open(overUDP, tcp).working() {
		t.Error("an unproven link takes the traffic of a working one")
	}
	if !open(overUDP, first).working() {
		t.Error("the first link after the next outage waits for a probe")
	}
}
