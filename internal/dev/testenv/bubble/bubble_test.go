package bubble

import (
	"runtime"
	"sync"
	"testing"
	"time"
)

// With synctest.Test and -race, this crashes the process.
func TestSimultaneousTimers(t *testing.T) {
	before := runtime.GOMAXPROCS(0)
	Test(t, func(t *testing.T) {
		var all sync.WaitGroup
		for range 4 {
			all.Go(func() {
				for range 50_000 {
					<-time.After(0)
				}
			})
		}
		all.Wait()
	})
	if after := runtime.GOMAXPROCS(0); after != before {
		t.Errorf("other tests are left with %d processors of %d", after, before)
	}
}
