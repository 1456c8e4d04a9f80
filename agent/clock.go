package agent

import (
	"fmt"
	"os"
	"time"
)

// ClockOffsetEnv names an environment variable that offsets the agent's clock by
// a Go duration, such as 5m or -1h. The test-bed uses it to simulate clock skew,
// because Linux has no per-namespace wall clock. Do not set it on a real node.
const ClockOffsetEnv = "CAUSEWAY_CLOCK_OFFSET"

// clock is the agent's wall clock. Every time that is compared with another
// machine's, or with a certificate, comes from it.
type clock struct {
	// offset is how far the clock is ahead of the machine's.
	offset time.Duration
}

// newClock returns the machine's clock, offset by ClockOffsetEnv if that is
// set.
func newClock() (clock, error) {
	text := os.Getenv(ClockOffsetEnv)
	if text == "" {
		return clock{}, nil
	}
	offset, err := time.ParseDuration(text)
	if err != nil {
		return clock{}, fmt.Errorf(
			"%s=%q is not a duration: use a value such as 5m or -1h, or leave it unset, as in production",
			ClockOffsetEnv, text)
	}
	return clock{offset}, nil
}

// Now returns the current time plus the agent's clock offset.
func (c clock) Now() time.Time { return time.Now().Add(c.offset) }
