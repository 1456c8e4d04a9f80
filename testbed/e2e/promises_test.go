//go:build promises

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// TestPromises measures the figures in README.md and docs/use/performance.md
// with the CLI and the benchmarks.
func TestPromises(t *testing.T) {
	testenv.Measures(t)
	testenv.Bed(t)
	program, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	run := func(t *testing.T, into any, name string, args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), name, args...)
		cmd.Dir = "../.."
		out, err := cmd.Output()
		if into != nil && json.Unmarshal(out, into) == nil {
			return "" // the caller checks the figure
		}
		if err != nil && len(out) == 0 {
			t.Fatalf("%s %s: %v", name, strings.Join(args, " "), err)
		}
		if exit := new(exec.ExitError); errors.As(err, &exit) && strings.Contains(string(exit.Stderr), " regressed to ") {
			t.Errorf("%s", exit.Stderr)
		}
		return string(out)
	}
	ms := func(d float64) time.Duration { return time.Duration(d * float64(time.Millisecond)) }

	t.Run("propagation", func(t *testing.T) {
		var r testbed.DemoResult
		run(t, &r, program, "demo", "-o", "json", "--dir", dirs.New(t)+"/demo")
		promiseWithin(t, "a new endpoint is known in another cluster (about 10 ms), median", ms(r.Propagation.P50), 15*time.Millisecond)
	})
	t.Run("failover", func(t *testing.T) {
		var r testbed.FailoverResult
		run(t, &r, program, "testbed", "failover", "--kills", "20", "--cluster-kills", "5", "-o", "json", "--dir", dirs.New(t)+"/failover")
		if r.Node.Kills == 0 || r.Cluster.Kills == 0 {
			t.Fatalf("nothing was killed: %+v", r)
		}
		promiseWithin(t, "no new connection to a dead node, p99", ms(r.Node.Out.P99), 2*time.Second)
		promiseWithin(t, "no new connection to a dead cluster, p99", ms(r.Cluster.Out.P99), 5*time.Second)
		promiseWithin(t, "a cluster that is back is in service, p99", ms(r.Cluster.Back.P99), 2*time.Second)
		promiseNone(t, "kernels that never noticed", r.Node.Late+r.Cluster.Late)
	})
	t.Run("bench:probes", func(t *testing.T) {
		out := run(t, nil, "go", "tool", "task", "bench:probes")
		var cpu, most float64
		_, last, _ := strings.Cut(out, "highest CPU: ")
		if _, err := fmt.Sscanf(last, "%f %% of a core (target: at most %f)", &cpu, &most); err != nil {
			t.Fatalf("unexpected output: %v\n%s", err, out)
		}
		promiseAtMost(t, "CPU of path checks with 1,000 nodes in use, % of a core", cpu, most)
	})
	for task, what := range map[string]string{"bench": "throughput, of a plain VXLAN device's", "bench:wireguard": "throughput encrypted, of a bare WireGuard tunnel's"} {
		t.Run(task, func(t *testing.T) {
			out := run(t, nil, "go", "tool", "task", task, "ROUNDS=5")
			m := regexp.MustCompile(`ratio ([0-9.]+) .* \(target: at least ([0-9.]+)\)`).FindStringSubmatch(out)
			if m == nil {
				t.Fatalf("it says\n%s", out)
			}
			logTarget(t, what, "at least "+m[2], m[1], m[1] >= m[2])
		})
	}
}
