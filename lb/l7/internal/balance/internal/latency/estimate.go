package latency

import "time"

// settled is the number of samples over which the mean is taken.
const settled = 6

// estimate summarizes the recent latencies of a cluster.
type estimate struct {
	samples int
	updated time.Duration
	// mean is a moving average, and lowest is about what it is without a queue.
	last, mean, lowest time.Duration
	// noise is the mean difference between consecutive samples. Unlike a
	// variance, it hardly rises while a queue grows.
	noise time.Duration
	// typical approximates a quantile below the median, so that it ignores slow
	// backends even if they are half of all. spread is the same for the distance
	// from it.
	typical, spread time.Duration
}

func (e *estimate) add(took time.Duration) {
	e.samples = min(e.samples+1, 4*settled)
	if e.samples == 1 {
		e.last = took
		e.mean = took
		e.lowest = took
		e.typical = took
		return
	}

	e.noise += ((took - e.last).Abs() - e.noise) / time.Duration(e.samples-1)
	e.mean += (took - e.mean) / time.Duration(min(e.samples, settled))
	e.last = took
	e.lowest = min(e.lowest, e.mean)
	if e.samples <= settled {
		e.lowest = e.mean
	}
	e.typical = nudge(e.typical, took)
	e.spread = nudge(max(e.spread, e.typical/16), (took - e.typical).Abs())
}

// nudge moves a quantile toward a sample, however far that is.
func nudge(quantile, sample time.Duration) time.Duration {
	if sample > quantile {
		return quantile + quantile/16
	}
	return quantile - quantile/10
}
