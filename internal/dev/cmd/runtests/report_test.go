package main

import (
	"bytes"
	"os"
	"os/exec"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
)

// Runs the real go test on a sample, so that testenv and the report must agree.
func TestReport(t *testing.T) {
	sample := func(env ...string) (string, error) {
		cmd := exec.CommandContext(t.Context(), "go", "test", "-json", "-vet=off", "./testdata/sample")
		cmd.Env = append(os.Environ(), env...)
		events, _ := cmd.Output() // the events show failures
		var r report
		err := r.read(bytes.NewReader(events), step{
			tier: testenv.TierRelease, tests: []test{{dir: "internal/dev/cmd/runtests/testdata/sample", name: "TestRelease"}},
		})
		var out strings.Builder
		r.print(&out)
		return out.String(), err
	}
	for _, c := range []struct {
		tier, ci string
		want     []string
	}{
		{"", "true", []string{"1 passed, 0 failed, 1 skipped", "kernel lacks tcx"}},
		{"default", "", []string{"1 passed, 0 failed, 2 skipped", "sample TestTools", "--no-install-recommends curl nftables\n"}},
		{"release", "true", []string{"2 passed, 1 failed, 1 skipped"}},
	} {
		out, err := sample(testenv.TierVariable+"="+c.tier, "CI="+c.ci)
		for _, want := range c.want {
			if !strings.Contains(out, want) {
				t.Errorf("tier %q, CI=%s: the report lacks %q:\n%s", c.tier, c.ci, want, out)
			}
		}
		if lost := err != nil; lost != (c.tier != "release") {
			t.Errorf("tier %q: checking that TestRelease ran: %v", c.tier, err)
		}
	}
}
