// Package bubble runs tests on the fake clock of testing/synctest, in a way that
// the race detector survives.
//
// Go 1.26 has one context of the race detector for all timers of a bubble
// (runtime/time.go, unlockAndRun), and fires a timer that is due on the thread
// that looks at it. Two threads then use that context at once, and now and then
// the process dies with SIGSEGV. One processor rules that out. Races are found
// all the same: the detector goes by what orders two accesses, not by overlap.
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

// Test is synctest.Test on one processor.
func Test(t *testing.T, f func(*testing.T)) {
	t.Helper()
	enter()
	defer leave()
	synctest.Test(t, f)
}

func enter() {
	open.Lock()
	defer open.Unlock()
	if open.bubbles++; open.bubbles == 1 {
		open.processors = runtime.GOMAXPROCS(1)
	}
}

func leave() {
	open.Lock()
	defer open.Unlock()
	if open.bubbles--; open.bubbles == 0 {
		runtime.GOMAXPROCS(open.processors)
	}
}
