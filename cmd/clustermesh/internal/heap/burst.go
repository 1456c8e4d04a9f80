package heap

import "time"

// A full sync allocates several times what it keeps. At compactGCPercent, it
// would spend a third of its CPU time on marking the same rows again and again.
const (
	// burstRate is the allocation rate of a burst, in bytes per second. A hundred
	// endpoint changes per second cause a tenth of it.
	burstRate = 32 << 20
	// In a burst, garbage may reach the larger of these, but not exceed the live heap.
	burstGCPercent = 35
	burstGarbage   = 48 << 20
)

// burstPercent returns the GC percentage during a burst. It adds at most half of
// the container's free memory to the usual garbage, because BPF maps grow too.
func burstPercent(usual int, live, free uint64) int {
	live = max(live, 1)
	wanted := min(max(burstGCPercent, burstGarbage*100/live), defaultGCPercent)
	allowed := usual + int(min(free/2, live)*100/live)
	return max(usual, min(int(wanted), allowed))
}

// rateMeter measures the allocation rate.
type rateMeter struct {
	at        time.Time
	allocated uint64
}

func newRateMeter() rateMeter { return rateMeter{time.Now(), readMetric("/gc/heap/allocs:bytes")} }

// read returns the bytes per second since the last read.
func (m *rateMeter) read() float64 {
	last := *m
	*m = newRateMeter()
	return float64(m.allocated-last.allocated) / m.at.Sub(last.at).Seconds()
}
