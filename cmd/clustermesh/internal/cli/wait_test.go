package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
)

func parse(t *testing.T, cmd *cobra.Command, line string) {
	t.Helper()
	if err := cmd.ParseFlags(strings.Fields(line)); err != nil {
		t.Fatalf("%s: %v", line, err)
	}
	if err := cmd.ValidateArgs(cmd.Flags().Args()); err != nil {
		t.Fatalf("%s: %v", line, err)
	}
}

func TestWaitMeansTheSameWithAndWithoutTimeout(t *testing.T) {
	for line, want := range map[string]time.Duration{
		"": 0, "--wait": time.Minute, "--wait=true": time.Minute, "--wait=30s": 30 * time.Second, "--wait 30s": 30 * time.Second,
		"--wait=false": 0, "--wait=0s": 0, "--wait 0": 0,
	} {
		var wait time.Duration
		cmd := new(cobra.Command)
		WaitFlag(cmd, &wait, time.Minute, "")
		parse(t, cmd, line)
		if wait != want {
			t.Errorf("%q: waits for %s, want %s", line, wait, want)
		}

		on := false
		limit := time.Minute
		cmd = new(cobra.Command)
		WaitAndTimeoutFlags(cmd, &on, &limit, "")
		parse(t, cmd, line)
		if on != (want > 0) || (on && limit != want) {
			t.Errorf("%q, with a --timeout flag: %v for %s, want %s", line, on, limit, want)
		}
	}
}

func TestTimeoutLimitsAPlainWait(t *testing.T) {
	for _, line := range []string{"--wait --timeout 5s", "--timeout 5s --wait"} {
		on := false
		limit := time.Minute
		cmd := new(cobra.Command)
		WaitAndTimeoutFlags(cmd, &on, &limit, "")
		parse(t, cmd, line)
		if !on || limit != 5*time.Second {
			t.Errorf("%q: %v for %s", line, on, limit)
		}
	}
}
