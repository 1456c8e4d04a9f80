// Package bubble runs tests on the fake clock of testing/synctest without
// crashing the race detector.
//
// Go 1.26 shares one race detector context among all timers of a bubble
// (runtime/time.go, unlockAndRun), and fires a due timer on whichever thread
// checks it. Two threads can then use the context concurrently, which
// occasionally causes SIGSEGV. GOMAXPROCS=1 prevents that. Races are still
// found, because the detector tracks happens-before order, not overlap in time.
package bubble

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
)

var open struct {
	sync.Mutex
	bubbles    int
	processors int // before the first
}

// Test runs synctest.Test with GOMAXPROCS=1.
func Test(t *testing.T, f func(*testing.T)) {
	t.Helper()
	enter()
	defer leave()
	synctest.Test(t, f)
}

func enter() {
	open.Lock()
	defer open.Unlock()
	open.bubbles++
	if open.bubbles == 1 {
		open.processors = runtime.GOMAXPROCS(1)
	}
}

func leave() {
	open.Lock()
	defer open.Unlock()
	open.bubbles--
	if open.bubbles == 0 {
		runtime.GOMAXPROCS(open.processors)
	}
}
