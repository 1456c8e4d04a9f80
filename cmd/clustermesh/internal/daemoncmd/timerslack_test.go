//go:build linux && !client

package daemoncmd

import (
	"os"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
)

func TestSetTimerSlack(t *testing.T) {
	testenv.Root(t)
	t.Cleanup(func() {
		if err := setTimerSlack(kernelTimerSlack); err != nil {
			t.Error(err)
		}
	})
	for _, slack := range []time.Duration{agentTimerSlack, kernelTimerSlack} {
		if err := setTimerSlack(slack); err != nil {
			t.Fatal(err)
		}
		threads, err := os.ReadDir("/proc/self/task")
		if err != nil || len(threads) < 2 {
			t.Fatalf("%d threads: %v", len(threads), err)
		}
		for _, thread := range threads {
			got, err := os.ReadFile("/proc/" + thread.Name() + "/timerslack_ns")
			if want := map[time.Duration]string{agentTimerSlack: "500000\n", kernelTimerSlack: "50000\n"}[slack]; err == nil && string(got) != want {
				t.Errorf("thread %s has %q, want %q", thread.Name(), got, want)
			}
		}
	}
}
