package rtt

import (
	"io"
	"net"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
)

const ms = time.Millisecond

func TestTimeout(t *testing.T) {
	const base = 3 * time.Second
	for _, test := range []struct {
		name      string
		rtt, want time.Duration
	}{
		{"nearby", 2 * ms, base},
		{"distant", 250 * ms, 6500 * ms},
		{"unknown", 0, 14200 * ms},
		{"a peer that responds late on purpose", time.Hour, 17 * time.Second},
	} {
		if got := Timeout(base, test.rtt, Request); got != test.want {
			t.Errorf("%s: got %s, want %s", test.name, got, test.want)
		}
	}
}

func TestSkewExcludesLatency(t *testing.T) {
	sent := time.Unix(1000, 500_000)
	received := sent.Add(time.Second)
	for remote, want := range map[time.Time]time.Duration{
		sent.Truncate(ms):           0,
		sent.Add(900 * ms):          0,
		received.Add(time.Minute):   time.Minute,
		sent.Add(-time.Minute - ms): -time.Minute,
	} {
		if got := Skew(remote, sent, received); got != want {
			t.Errorf("a clock that read %s after the request: got %s, want %s", remote.Sub(sent), got, want)
		}
	}
}

func TestEstimateIgnoresOneOutlier(t *testing.T) {
	var e Estimate
	for i, step := range [][2]time.Duration{{30 * ms, 30 * ms}, {600 * ms, 30 * ms}, {610 * ms, 600 * ms}, {ms, ms}} {
		e.Add(step[0])
		if e.Get() != step[1] {
			t.Errorf("after sample %d: got %s, want %s", i, e.Get(), step[1])
		}
	}
}

func TestMeasureReportsOnlyTheFirstExchange(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		go func() {
			defer server.Close()
			server.Read(make([]byte, 1))
			for range 3 {
				time.Sleep(250 * ms)
				server.Write([]byte{1})
			}
		}()
		var samples []time.Duration
		conn := Measure(client, func(d time.Duration) { samples = append(samples, d) })
		time.Sleep(time.Minute)
		conn.Write([]byte{1})
		io.ReadAll(conn)
		if len(samples) != 1 || samples[0] != 250*ms {
			t.Errorf("samples: %v", samples)
		}
	})
}
