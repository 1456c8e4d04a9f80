// Package trend tells a leak from noise in a series of measurements.
package trend

import (
	"fmt"
	"slices"
	"time"
)

// minSamples is the fewest samples whose median ignores an outlier.
const minSamples = 3

// Sample is a measurement at a time since the start of a run.
type Sample struct {
	At    time.Duration
	Value float64
}

// Levels has the median of each third of a period. Medians ignore bursts, and the
// sawtooth of a garbage collector.
type Levels [3]float64

// Measure returns the levels in [from, to). It fails if a third has too few samples.
func Measure(samples []Sample, from, to time.Duration) (levels Levels, err error) {
	var thirds [len(levels)][]float64
	for _, s := range samples {
		if from <= s.At && s.At < to {
			i := 3 * (s.At - from) / (to - from)
			thirds[i] = append(thirds[i], s.Value)
		}
	}
	for i, values := range thirds {
		if len(values) < minSamples {
			return Levels{}, fmt.Errorf("only %d samples in third %d", len(values), i+1)
		}
		slices.Sort(values)
		levels[i] = values[len(values)/2]
	}
	return levels, nil
}

// Tolerance is the growth that counts as noise: Absolute plus Fraction of the level.
type Tolerance struct{ Absolute, Fraction float64 }

// Limit returns the highest last level that is flat. It starts from the lower of
// the earlier levels, so that a shrinking cache does not hide a leak.
func (t Tolerance) Limit(l Levels) float64 { return min(l[0], l[1])*(1+t.Fraction) + t.Absolute }

// Flat reports whether the last level is within the limit.
func (t Tolerance) Flat(l Levels) bool { return l[2] <= t.Limit(l) }
