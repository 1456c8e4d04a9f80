package cilium

import (
	"slices"
	"strings"
	"testing"
)

func TestHandoverSteps(t *testing.T) {
	finished := Handover{All: true, Finished: true}
	for _, c := range []struct {
		from        Handover
		steps, want string
	}{
		{Handover{}, "+a/x", "partial a/x"},
		{Handover{}, "+a/x +a/x -a/x", "standby"},
		{Handover{}, "+a/* -a/x", "partial a/y"},
		{Handover{}, "+a/x +b/x -a/*", "partial b/x"},
		{finished, "+a/x", "finished a/x a/y b/x"},
		{finished, "-a/* +a/y", "partial a/y b/x"},
		{finished, "-a/x +a/*", "active a/x a/y b/x"},
	} {
		h := c.from
		for step := range strings.FieldsSeq(c.steps) {
			var err error
			if h, err = ParseHandover(h.With(step[0] == '+', step[1:]).String()); err != nil {
				t.Fatal(err)
			}
		}
		taken := slices.DeleteFunc([]string{"a/x", "a/y", "b/x"}, func(s string) bool { return !h.Covers(s) })
		if got := strings.Join(append([]string{h.Stage()}, taken...), " "); got != c.want {
			t.Errorf("%s, then %s: got %q, want %q", c.from, c.steps, got, c.want)
		}
	}
	for _, text := range []string{"all", `{"al":true}`, `{"finished":true}`} {
		if _, err := ParseHandover(text); err == nil {
			t.Errorf("%s was accepted", text)
		}
	}
}
