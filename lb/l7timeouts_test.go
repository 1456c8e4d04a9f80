package lb

import (
	"testing"
	"time"
)

func TestOnlyTheDefaultHealthTimeoutGrowsWithTheRTT(t *testing.T) {
	const rtt = 800 * time.Millisecond
	for _, test := range []struct {
		annotations []string
		near, far   time.Duration
	}{
		{nil, time.Second, 5800 * time.Millisecond},
		{[]string{AnnotationL7HealthInterval, "200ms"}, 200 * time.Millisecond, 5 * time.Second},
		{[]string{AnnotationL7HealthTimeout, "1s"}, time.Second, time.Second},
		{[]string{AnnotationL7HealthTimeout, "3s"}, 3 * time.Second, 3 * time.Second},
	} {
		got, err := ParseAnnotations(l7(append(test.annotations, AnnotationL7Health, "tcp")...))
		if h := got.Route.Health; err != nil || h.TimeoutAt(0) != test.near || h.TimeoutAt(rtt) != test.far {
			t.Errorf("%v: %s nearby and %s at %s (%v)", test.annotations, h.TimeoutAt(0), h.TimeoutAt(rtt), rtt, err)
		}
	}
}

func TestConnectTimeoutGrowsWithinALimit(t *testing.T) {
	const base = 2 * time.Second
	for rtt, want := range map[time.Duration]time.Duration{
		0: base, 800 * time.Millisecond: 4400 * time.Millisecond, time.Hour: 8 * time.Second,
	} {
		if got := ConnectTimeout(base, rtt); got != want {
			t.Errorf("at %s the timeout is %s, want %s", rtt, got, want)
		}
	}
	if got := ConnectTimeout(0, time.Second); got != 0 {
		t.Errorf("no timeout became %s", got)
	}
}
