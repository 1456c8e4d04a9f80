//go:build linux && !client

package daemoncmd

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime/metrics"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// kernelTimerSlack is what the kernel gives every process that asks for nothing else, and its children.
	kernelTimerSlack = 50 * time.Microsecond
	// agentTimerSlack lets the kernel wake an agent up once for several timers. Go's runtime looks after its threads every 20 µs while any of them
	// runs, which is a fifth of what an idle agent takes; nothing in an agent is so exact.
	agentTimerSlack = 500 * time.Microsecond
)

// setTimerSlack says how much later than asked for this process may be woken up; see proc_pid_timerslack_ns(5). It is each thread's own, and a new thread, as
// well as a child, has that of the thread which starts it. So it is set until no thread is left that has another.
func setTimerSlack(slack time.Duration) error {
	wanted := strconv.FormatInt(slack.Nanoseconds(), 10)
	until := time.Now().Add(threadPatience)
	for again := true; again; {
		threads, err := os.ReadDir("/proc/self/task")
		if err != nil {
			return err
		}
		// One that is being made has copied its parent's already, and is not listed yet.
		again = len(threads) < threadsBegun() && time.Now().Before(until)
		for _, thread := range threads {
			did, err := setThreadTimerSlack(thread.Name(), wanted)
			if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ESRCH) { // It may have ended meanwhile.
				return fmt.Errorf("timer slack of %v: %w", slack, err)
			}
			again = again || did
		}
	}
	return nil
}

// threadPatience bounds the wait for threads that are being made.
const threadPatience = time.Second

// threadsBegun counts the runtime's threads, with those that the kernel has yet to make.
func threadsBegun() int {
	count := []metrics.Sample{{Name: "/sched/threads/total:threads"}}
	if metrics.Read(count); count[0].Value.Kind() != metrics.KindUint64 {
		return 0
	}
	return int(count[0].Value.Uint64())
}

// setThreadTimerSlack tells whether the thread had another.
func setThreadTimerSlack(thread, nanoseconds string) (changed bool, err error) {
	file := "/proc/" + thread + "/timerslack_ns"
	has, err := os.ReadFile(file)
	if err != nil || string(has) == nanoseconds+"\n" {
		return false, err
	}
	return true, os.WriteFile(file, []byte(nanoseconds), 0)
}
