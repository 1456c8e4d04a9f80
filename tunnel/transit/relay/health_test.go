package relay

import (
	"math/rand/v2"
	"testing"
	"time"
)

// probed runs a path for some ticks with a round trip of whole ticks. lost selects
// the probes that get no response. It returns the state after each tick.
func probed(h *health, now *time.Time, ticks, rtt int, lost func(i int) bool) (up []bool) {
	due := map[int]uint64{}
	for i := range ticks {
		*now = now.Add(tick)
		if h.tick(*now, tick) {
			if token := h.probe(*now); !lost(i) {
				due[i+rtt] = token
			}
		}
		if token, ok := due[i]; ok {
			h.recordResponse(now.Add(time.Millisecond), token)
		}
		up = append(up, h.up.Load())
	}
	return up
}

func TestHealth(t *testing.T) {
	never := func(int) bool { return false }
	always := func(int) bool { return true }
	for _, rtt := range []int{0, 6} {
		h := &health{}
		now := time.Now()
		if up := probed(h, &now, 20, rtt, never); !up[rtt] || !up[19] {
			t.Errorf("RTT %d: a working path is %v", rtt, up)
		}
		if up := probed(h, &now, 40, rtt, func(i int) bool { return i%3 == 0 }); !up[39] {
			t.Errorf("RTT %d: a path with some loss is %v", rtt, up)
		}
		if up := probed(h, &now, 40, rtt, always); !up[2] || up[downAfter+2*rtt+1] {
			t.Errorf("RTT %d: a dead path is %v", rtt, up)
		}
		if up := probed(h, &now, 200, rtt, func(i int) bool { return i%20 != 0 }); up[rtt] || up[180+rtt] {
			t.Errorf("RTT %d: a path that responds once a second came back", rtt)
		}
		if up := probed(h, &now, 20, rtt, never); !up[19] {
			t.Errorf("RTT %d: a repaired path is %v", rtt, up)
		}
	}
}

func TestGuessedResponsesDoNotCount(t *testing.T) {
	h := &health{}
	now := time.Now()
	token := h.probe(now)
	for _, guess := range []uint64{0, token + 1, token ^ 1<<40} {
		h.recordResponse(now, guess)
		if h.up.Load() {
			t.Errorf("the token %x counts for %x", guess, token)
		}
	}
}

// A distant path with jitter and 5% loss in each direction stays up while idle.
func TestDistantLossyPathStaysUp(t *testing.T) {
	for _, overTCP := range []bool{false, true} {
		h := &health{retransmits: overTCP}
		now := time.Now()
		random := rand.New(rand.NewPCG(1, 1))
		due := map[int][]uint64{}
		last := 0
		wasUp := false
		for i := range int(time.Hour / tick) {
			now = now.Add(tick)
			if h.tick(now, idleProbe) {
				token := h.probe(now)
				at := i + 12 + random.IntN(9) // 600 to 1,000 ms
				switch lost := random.Float64() < 0.1; {
				case lost && !overTCP:
					at = 0
				case lost && random.Float64() < 0.1:
					at += 36
				case lost:
					at += 18
				}
				if overTCP {
					at = max(at, last)
				}
				due[at] = append(due[at], token)
				last = at
			}
			for _, token := range due[i] {
				h.recordResponse(now, token)
			}
			if wasUp && !h.up.Load() {
				t.Fatalf("with TCP %t, the path is down after %s", overTCP, time.Duration(i)*tick)
			}
			wasUp = h.up.Load()
		}
	}
}
