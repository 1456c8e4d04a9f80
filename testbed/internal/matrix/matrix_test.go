package matrix

import (
	"flag"
	"os"
	"slices"
	"testing"
)

var update = flag.Bool("update", false, "rewrite the manual's page")

func TestSupportPage(t *testing.T) {
	const path = "../../../docs/use/support.md"
	if *update {
		if err := os.WriteFile(path, []byte(Page()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(path); err != nil || string(got) != Page() {
		t.Errorf("docs/use/support.md differs from the matrix (%v): run go generate ./testbed/internal/matrix", err)
	}
}

func TestGapsNameCellsAndReasons(t *testing.T) {
	for i, gap := range Gaps {
		if !slices.ContainsFunc(Checks, func(c Check) bool { return c.Name == gap.Check }) {
			t.Errorf("gap %d: unknown check %q", i+1, gap.Check)
		}
		if len(gap.Modes) == 0 || gap.Reason == "" || gap.Message == "" {
			t.Errorf("gap %d needs modes, a reason and a message", i+1)
		}
		for _, mode := range gap.Modes {
			if !slices.ContainsFunc(Modes, func(m Mode) bool { return m.Name == mode }) {
				t.Errorf("gap %d: unknown mode %q", i+1, mode)
			}
			if GapAt(gap.Check, mode) != i {
				t.Errorf("gap %d: %s in %s is listed twice", i+1, gap.Check, mode)
			}
		}
	}
}
