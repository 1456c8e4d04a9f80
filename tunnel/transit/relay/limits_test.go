package relay

import (
	"net/netip"
	"testing"
	"time"

	"causeway/tunnel/transit/internal/wire"
)

func TestAStampIsFreshOnlyOnce(t *testing.T) {
	start := time.Unix(1_800_000_000, 0)
	for _, skew := range []time.Duration{-stampTolerance, 0, stampTolerance} {
		for _, uptime := range []time.Duration{0, 2 * stampTolerance} {
			var f replayFilter
			f.classify(wire.NewStamp(start), start.Add(-uptime))
			stamp := wire.NewStamp(start.Add(skew))
			if got := f.classify(stamp, start); got != fresh {
				t.Errorf("with a skew of %s, a new stamp is %d", skew, got)
			}
			for now := start; now.Sub(start) < 6*stampTolerance; now = now.Add(stampTolerance / 2) {
				for range 3 * maxUndated { // an archive
					f.classify(wire.NewStamp(time.Time{}), now)
				}
				if f.classify(stamp, now) == fresh {
					t.Errorf("with a skew of %s, a replay after %s is fresh", skew, now.Sub(start))
				}
			}
			if n := len(f.undated.current) + len(f.undated.previous); n > 2*maxUndated {
				t.Errorf("%d undated stamps are kept", n)
			}
		}
	}
}

func TestRecentStampsAreBounded(t *testing.T) {
	var f replayFilter
	now := time.Now()
	for range maxRecent {
		f.classify(wire.NewStamp(now), now)
	}
	if got := f.classify(wire.NewStamp(now), now); got != undated {
		t.Errorf("a stamp beyond the limit is %d, want undated", got)
	}
}

func TestLobby(t *testing.T) {
	l := admissionQueue{grace: time.Second}
	now := time.Now()
	var evicted []string
	enter := func(ip string) bool {
		return l.enter(netip.MustParseAddr(ip), now, func() { evicted = append(evicted, ip) }) != nil
	}
	enter("192.0.2.1")
	enter("2001:db8::1")
	for range admissionQueueSize - 2 {
		enter("2001:db8::2")
	}
	if enter("2001:db8::3") || len(evicted) > 0 {
		t.Errorf("a flood displaced its own new connections %v, so none would complete", evicted)
	}
	if !enter("192.0.2.2") || len(evicted) != 1 || evicted[0] != "2001:db8::1" {
		t.Errorf("another source displaced %v, want the flood's oldest", evicted)
	}
	now = now.Add(l.grace)
	if !enter("2001:db8::3") || len(evicted) != 2 || evicted[1] != "2001:db8::2" {
		t.Errorf("after the grace period, the flood displaced %v, want its own", evicted)
	}
	if len(l.conns) != admissionQueueSize {
		t.Errorf("the lobby has %d connections", len(l.conns))
	}
	for len(l.conns) > 0 {
		l.leave(l.conns[0])
	}
	if len(l.sources) > 0 {
		t.Errorf("the empty lobby remembers %v", l.sources)
	}
}
