package gossip

import (
	"slices"
	"time"
)

const (
	// rttSettleTime is how long the lowest sample counts as the RTT at first, and
	// how long outliers must last to replace it. That also needs rttRun of them.
	rttSettleTime = 2 * time.Second
	rttRun        = 4
	// rttMemory limits the outliers that are kept.
	rttMemory = 8
	// rttNoise is a difference that never counts as a change.
	rttNoise = time.Millisecond
	// rttConfirmTime is how long it takes to tell whether the first echoes waited
	// for a WireGuard session, because later ones then return faster.
	rttConfirmTime = 200 * time.Millisecond
)

// rttFilter estimates the RTT to a cluster. It averages jitter, ignores spikes, and
// follows a lasting change such as a new route within seconds.
type rttFilter struct {
	// value is the estimate, or 0 without a sample.
	value   time.Duration
	first   time.Time
	samples int
	// outliers holds the latest samples if all of them, since outliersSince, were
	// more than a quarter above value, or all that far below.
	outliers      []time.Duration
	outliersSince time.Time
}

func (f *rttFilter) add(sample time.Duration, now time.Time) {
	if sample <= 0 {
		return
	}
	f.samples++
	if f.samples == 1 {
		f.value = sample
		f.first = now
	}
	if now.Sub(f.first) < rttSettleTime {
		f.value = min(f.value, sample)
		return
	}
	if (sample - f.value).Abs() <= f.value/4+rttNoise {
		f.value = smooth(f.value, sample)
		f.outliers = f.outliers[:0]
		return
	}
	if len(f.outliers) == 0 || f.outliers[0] > f.value != (sample > f.value) {
		f.outliers = f.outliers[:0]
		f.outliersSince = now
	}
	if len(f.outliers) == rttMemory {
		f.outliers = slices.Delete(f.outliers, 0, 1)
	}
	f.outliers = append(f.outliers, sample)
	if len(f.outliers) >= rttRun && now.Sub(f.outliersSince) >= rttSettleTime {
		slices.Sort(f.outliers)
		f.value = f.outliers[len(f.outliers)/2]
		f.outliers = f.outliers[:0]
	}
}

// confirmed returns the estimate, or 0 while it may be far too high.
func (f *rttFilter) confirmed(now time.Time) time.Duration {
	if f.samples < 2 || now.Sub(f.first) < rttConfirmTime {
		return 0
	}
	return f.value
}

// allowance returns the RTT for timeouts, which must not wait for a rise to last.
func (f *rttFilter) allowance() time.Duration {
	if len(f.outliers) == 0 {
		return f.value
	}
	return max(f.value, slices.Min(f.outliers))
}

// smooth updates TCP's moving average (RFC 6298), which starts at the first
// measurement.
func smooth(old, measured time.Duration) time.Duration {
	if old == 0 || measured == 0 {
		return max(old, measured)
	}
	return old + (measured-old)/8
}
