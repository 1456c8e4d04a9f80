package e2e

import (
	"fmt"
	"os"
	"strconv"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed/internal/benchgate"
)

// A busy machine misses latency targets, so most runs allow slack times as long.
// It can also stall for seconds, however small the target is.
const (
	slack         = 5
	shortestLimit = 15 * time.Second
)

var (
	// holdPromises makes a missed target a failure, for "go tool task promises".
	holdPromises = os.Getenv("CAUSEWAY_PROMISES") == "1"
	// measurePromises runs tests at full size and with exact deadlines. The
	// release tier sets it alone, and reports the targets that were missed.
	measurePromises = holdPromises || os.Getenv("CAUSEWAY_PROMISES") == "report"
)

// parallel is t.Parallel, except in a run that measures targets.
func parallel(t *testing.T) {
	if !measurePromises {
		t.Parallel()
	}
}

// logTarget logs a figure and its target, on a line that the runner collects.
func logTarget(t *testing.T, what, claimed, measured string, kept bool) {
	t.Helper()
	testenv.CheckMeasures(t)

	verdict := "kept"
	if !kept {
		verdict = "MISSED"
	}
	t.Logf("PROMISE\t%s\t%s\t%s\t%s", what, claimed, measured, verdict)
}

// promiseRecorded logs a benchmark's result. At full size, it fails for a
// regression from the recorded figure, but not for a missed target.
func promiseRecorded(t *testing.T, what string, result float64, gate benchgate.Gate) {
	t.Helper()
	bound := "at least "
	if gate.LowerIsBetter {
		bound = "at most "
	}
	logTarget(t, what, fmt.Sprint(bound, gate.Target), fmt.Sprintf("%.2f", result), gate.Met(result))
	if err := gate.Regression(what, result); err != nil && measurePromises {
		t.Error(err)
	}
}

// promise logs a figure, and enforces its target with holdPromises.
func promise(t *testing.T, what, claimed, measured string, kept bool) {
	t.Helper()
	logTarget(t, what, claimed, measured, kept)
	if holdPromises && !kept {
		t.Fail()
	}
}

// promiseNone is promise for a count of faults. That is behavior rather than a
// figure, so it fails every run on an idle machine.
func promiseNone(t *testing.T, what string, count int) {
	t.Helper()
	promise(t, what, "0", strconv.Itoa(count), count == 0)
	if measurePromises && count != 0 {
		t.Fail()
	}
}

// promiseAtMost is promise for a cost. Twice the target fails on an idle machine.
func promiseAtMost(t *testing.T, what string, got, most float64) {
	t.Helper()
	promise(t, what, fmt.Sprintf("at most %g", most), fmt.Sprintf("%.2f", got), got <= most)
	if measurePromises && got > 2*most {
		t.Errorf("%s regressed to %.2f, over twice the target of %g", what, got, most)
	}
}

// promiseWithin is promise for a latency. Beyond latencyLimit, it fails in every run.
func promiseWithin(t *testing.T, what string, took, most time.Duration) {
	t.Helper()
	promise(t, what, "at most "+most.String(), took.Round(time.Millisecond).String(), took <= most)

	limit := latencyLimit(most, measurePromises)
	if took > limit {
		t.Errorf("%s took %v: the target is %v, and this run's limit %v", what, took.Round(time.Millisecond), most, limit)
	}
}

// latencyLimit returns the latency above which a missed target is a regression.
func latencyLimit(target time.Duration, idle bool) time.Duration {
	if !idle {
		return max(slack*target, shortestLimit)
	}

	// Some documented misses are nearly twice their target, and vary between runs.
	variation := min(target, time.Second)
	return 2*target + variation
}

func TestLatencyLimit(t *testing.T) {
	testenv.Default(t)
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		took, target time.Duration
		idle, passes bool
	}{
		"propagation":                   {28 * ms, 15 * ms, true, true},
		"return over transit":           {2800 * ms, 2000 * ms, true, true},
		"return after a one-way outage": {5600 * ms, 3000 * ms, true, true},
		"connect timeout":               {13200 * ms, 13000 * ms, true, true},
		"slow propagation":              {50 * ms, 15 * ms, true, false},
		"slow failover":                 {7500 * ms, 3000 * ms, true, false},
		"failover on a busy machine":    {14000 * ms, 3000 * ms, false, true},
		"stall on a busy machine":       {16000 * ms, 3000 * ms, false, false},
	} {
		limit := latencyLimit(c.target, c.idle)
		if (c.took <= limit) != c.passes {
			t.Errorf("%s: %v against a target of %v has the limit %v", name, c.took, c.target, limit)
		}
	}
}
