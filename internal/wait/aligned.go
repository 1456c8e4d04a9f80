package wait

import "time"

// epoch differs between processes, so that nodes do not poll in lockstep.
var epoch = time.Now()

// Aligned returns the time until the next multiple of interval since the process
// started. Loops that wait this long share their wake-ups, which cost an idle
// process more than its polls do.
func Aligned(interval time.Duration) time.Duration {
	return interval - max(time.Since(epoch), 0)%interval // A fake clock precedes epoch.
}
