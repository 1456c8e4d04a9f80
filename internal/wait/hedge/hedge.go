// Package hedge tries redundant endpoints in parallel, so that one that hangs
// cannot use up the deadline of the others.
package hedge

import (
	"context"
	"maps"
	"slices"
	"time"
)

// Delay is the head start of each candidate over the next. It does not grow with
// the RTT: a distant cluster then sees several attempts, which hides packet loss.
const Delay = 100 * time.Millisecond

// First calls try for each candidate until one succeeds. The next attempt
// starts after Delay, or as soon as one fails.
//
// It returns the failures in the order of their candidates, followed by the
// first success if ok. Attempts still running at that point are canceled and
// awaited. If they succeed anyway, discard gets their results, unless it is nil.
func First[C, R any](ctx context.Context, candidates []C, try func(context.Context, C) (R, bool), discard func(R)) (results []R, ok bool) {
	return FirstAfter(ctx, Delay, candidates, try, discard)
}

// FirstAfter is First with another head start.
func FirstAfter[C, R any](
	ctx context.Context, delay time.Duration, candidates []C, try func(context.Context, C) (R, bool), discard func(R),
) (results []R, ok bool) {
	type outcome struct {
		index  int
		result R
		ok     bool
	}
	ctx, cancel := context.WithCancel(ctx)
	outcomes := make(chan outcome)
	failures := map[int]R{}
	var last outcome
	running := 0
	for next := 0; !last.ok && len(failures) < len(candidates); {
		var headStart <-chan time.Time
		if index := next; index < len(candidates) {
			go func() {
				result, ok := try(ctx, candidates[index])
				outcomes <- outcome{index, result, ok}
			}()
			next++
			running++
			headStart = time.After(delay)
		}
		select {
		case <-headStart:
		case last = <-outcomes:
			running--
			if !last.ok {
				failures[last.index] = last.result
			}
		}
	}
	cancel()
	for range running {
		if late := <-outcomes; late.ok && discard != nil {
			discard(late.result)
		}
	}
	for _, index := range slices.Sorted(maps.Keys(failures)) {
		results = append(results, failures[index])
	}
	if last.ok {
		results = append(results, last.result)
	}
	return results, last.ok
}
