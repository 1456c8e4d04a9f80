//go:build linux && !client

package daemoncmd

import "testing"

func TestProcessorsFollowTheLoad(t *testing.T) {
	p := processors{all: 8, now: 8}
	steps := []struct {
		what  string
		load  float64
		looks int
		want  int
	}{
		{"it begins with much to do", 3, 50, 8},
		{"a short calm", 0.01, calmLooks - 1, 8},
		{"ends", 0.3, 1, 8},
		{"a calm that lasts", 0.01, calmLooks, 1},
		{"work that one can do", 0.4, 100, 1},
		{"more than that", muchLoad, 1, 8},
		{"calm again", 0.01, calmLooks - 1, 8},
		{"for long enough", 0.01, 1, 1},
	}
	for _, s := range steps {
		got := 0
		for range s.looks {
			got = p.look(s.load)
		}
		if got != s.want {
			t.Errorf("%s: %d processors, want %d", s.what, got, s.want)
		}
	}
}
