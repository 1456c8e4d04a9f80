package threads

import (
	"runtime"
	"testing"
	"time"
)

func TestGovernor(t *testing.T) {
	type sample struct {
		used, idle float64 // in CPUs
		full       bool
	}
	for name, samples := range map[string][]sample{
		"light load":   {{0.5, 7, false}, {1.2, 6, false}, {1.2, 6, false}},
		"busy":         {{2, 6, false}, {2, 6, true}, {6, 0, true}, {1.2, 6, true}, {0.5, 7, false}},
		"no idle CPU":  {{2, 0.2, false}, {2, 0.2, false}, {2, 0.2, false}, {2, 1, true}},
		"short bursts": {{2, 6, false}, {0, 8, false}, {2, 6, false}},
	} {
		var idle, used time.Duration
		g := governor{reduced: 2, at: time.Unix(0, 0), idleTime: func() (time.Duration, bool) { return idle, true }}
		for i, s := range samples {
			used += time.Duration(s.used * float64(interval))
			idle += time.Duration(s.idle * float64(interval))
			if g.step(g.at.Add(interval), used); g.full != s.full {
				t.Errorf("%s: after sample %d, full = %v, want %v", name, i, g.full, s.full)
			}
		}
	}
}

func TestUnknownIdleTimeDoesNotLimit(t *testing.T) {
	g := governor{reduced: 1, at: time.Unix(0, 0), idleTime: func() (time.Duration, bool) { return 0, false }}
	if g.step(g.at.Add(interval), interval); !g.full {
		t.Error("a busy process keeps the reduced number of threads")
	}
}

func TestReadsTheMachine(t *testing.T) {
	if _, ok := machineIdleTime(); !ok || processTime() <= 0 {
		t.Errorf("idle time known: %v; CPU time: %s", ok, processTime())
	}
}

func TestStopRestoresGOMAXPROCS(t *testing.T) {
	runtime.SetDefaultGOMAXPROCS()
	before := runtime.GOMAXPROCS(0)
	Adapt()()
	if after := runtime.GOMAXPROCS(0); after != before {
		t.Errorf("GOMAXPROCS is %d, want %d", after, before)
	}
}
