package phrase

import (
	"slices"
	"testing"
)

func TestSomeCountsWhatItOmits(t *testing.T) {
	for want, names := range map[string][]string{
		"":                nil,
		"a":               {"a"},
		"a, b":            {"a", "b"},
		"a, b and 1 more": {"a", "b", "c"},
	} {
		if got := Some(names, 2); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestShortenLeavesItsArgumentAlone(t *testing.T) {
	items := []string{"a", "b", "c"}
	if got := Shorten(items, 1, "%d more pods"); !slices.Equal(got, []string{"a", "2 more pods"}) {
		t.Errorf("got %q with a limit of 1", got)
	}
	if got := Shorten(items, 3, "%d more pods"); !slices.Equal(got, []string{"a", "b", "c"}) {
		t.Errorf("got %q with a limit of 3", got)
	}
}
