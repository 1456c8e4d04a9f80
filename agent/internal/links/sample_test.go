package links

import (
	"testing"
	"time"
)

func TestEchoesQueuedThroughAnOutageAreNoRTTSamples(t *testing.T) {
	var s linkState
	now := time.Now()
	reply := func(after, rtt time.Duration) {
		now = now.Add(after)
		s.sample(now.Add(-rtt), now, rtt)
	}
	reply(0, time.Millisecond)
	reply(time.Minute, 8*time.Second)
	reply(0, 6*time.Second)
	if s.rtt != time.Millisecond || s.estimate.mean != time.Millisecond || s.silent(now) {
		t.Errorf("after an outage, the RTT is %v, its estimate %v, and silent %t", s.rtt, s.estimate.mean, s.silent(now))
	}
	reply(time.Second, 300*time.Millisecond)
	if s.rtt != 300*time.Millisecond {
		t.Errorf("the RTT of a later echo is ignored: %v", s.rtt)
	}
}
