//go:build linux && !client

package daemoncmd

import "testing"

func TestCPUScalerFollowsLoad(t *testing.T) {
	p := cpuScaler{all: 8, now: 8}
	steps := []struct {
		what    string
		load    float64
		samples int
		want    int
	}{
		{"it begins with much to do", 3, 50, 8},
		{"a short calm", 0.01, idleSamples - 1, 8},
		{"ends", 0.3, 1, 8},
		{"a calm that lasts", 0.01, idleSamples, 1},
		{"work that one can do", 0.4, 100, 1},
		{"more than that", highLoad, 1, 8},
		{"calm again", 0.01, idleSamples - 1, 8},
		{"for long enough", 0.01, 1, 1},
	}
	for _, s := range steps {
		got := 0
		for range s.samples {
			got = p.sample(s.load)
		}
		if got != s.want {
			t.Errorf("%s: %d processors, want %d", s.what, got, s.want)
		}
	}
}
