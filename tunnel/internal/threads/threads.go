// Package threads adapts GOMAXPROCS to the load of a process that forwards
// packets.
//
// WireGuard passes each batch of packets through three goroutines. With many
// threads, each hand-off wakes another CPU and moves the packets to its cache.
// That pays only while one CPU is too slow and others are idle, so the process
// runs on a quarter of the CPUs until then.
package threads

import (
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const interval = 200 * time.Millisecond

// Thresholds, as fractions of the reduced number of threads, and in CPUs.
const (
	growAbove   = 0.7
	shrinkBelow = 0.5
	spareCPUs   = 0.5
)

// Adapt manages GOMAXPROCS until stop is called, unless the environment sets it.
func Adapt() (stop func()) {
	full := runtime.GOMAXPROCS(0)
	if os.Getenv("GOMAXPROCS") != "" || full == 1 {
		return func() {}
	}
	done, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		defer runtime.SetDefaultGOMAXPROCS()
		adapt(max(1, full/4), done)
	}()
	return func() {
		close(done)
		<-stopped
	}
}

func adapt(reduced int, done <-chan struct{}) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	runtime.GOMAXPROCS(reduced)
	g := governor{reduced: float64(reduced), idleTime: machineIdleTime, at: time.Now(), used: processTime()}
	for {
		select {
		case <-done:
			return
		case <-ticker.C:
		}
		was := g.full
		if g.step(time.Now(), processTime()); g.full && !was {
			runtime.SetDefaultGOMAXPROCS()
		} else if was && !g.full {
			runtime.GOMAXPROCS(reduced)
		}
	}
}

// A governor chooses between the reduced and the full number of threads.
type governor struct {
	reduced  float64
	idleTime func() (time.Duration, bool)
	full     bool

	// The last sample. The machine's idle time is costly to read, so it is known
	// only while the process is busy.
	at         time.Time
	used, idle time.Duration
	idleKnown  bool
}

// step takes the process's CPU time at now, and updates g.full.
func (g *governor) step(now time.Time, used time.Duration) {
	elapsed := float64(now.Sub(g.at))
	load := float64(used-g.used) / elapsed / g.reduced
	before, known := g.idle, g.idleKnown
	g.at, g.used, g.idleKnown = now, used, false
	if g.full {
		g.full = load >= shrinkBelow
	} else if load > growAbove {
		g.idle, g.idleKnown = g.idleTime()
		g.full = !g.idleKnown || known && float64(g.idle-before)/elapsed >= spareCPUs
	}
}

func processTime() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &t) // The clock always exists.
	return time.Duration(t.Nano())
}

// machineIdleTime returns the sum of all CPUs' idle time; see proc_uptime(5).
func machineIdleTime() (time.Duration, bool) {
	text, _ := os.ReadFile("/proc/uptime")
	_, idle, _ := strings.Cut(strings.TrimSpace(string(text)), " ")
	seconds, err := strconv.ParseFloat(idle, 64)
	return time.Duration(seconds * float64(time.Second)), err == nil
}
