package wait

import (
	"testing"
	"time"
)

func TestBackoffDoublesUpToItsLimit(t *testing.T) {
	pauses := NewBackoff(time.Second, 5*time.Second)
	for range 2 {
		for _, seconds := range []time.Duration{1, 2, 4, 5, 5} {
			if got, want := pauses.NextBackOff(), seconds*time.Second; got != want {
				t.Fatalf("got a pause of %v, want %v", got, want)
			}
		}
		pauses.Reset()
	}
}
