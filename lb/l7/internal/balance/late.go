package balance

import (
	"sync/atomic"
	"time"
)

// This file withholds the success of a response's good start while responses fail after
// theirs. Otherwise each of those failures would come with a success that outweighs it.

const (
	// lateErrorTime is both the age up to which a single error discredits answers, and the
	// time for which it does.
	lateErrorTime = 10 * time.Second
	// Older responses end with errors whenever a pod restarts, but all at once. They count
	// if the pod has also broken one between minBreakGap and maxBreakGap ago.
	minBreakGap, maxBreakGap = 500 * time.Millisecond, 2 * time.Minute
)

// probationNeeded returns the age at which a response has outlived the recent failures,
// or 0 if its answer is proof enough.
func (a *Attempt) probationNeeded() time.Duration {
	e := a.endpoint
	port := a.endpoint.port.Base()
	age := max(e.history.late.age(port.table), port.late.age(port.table))
	if port.results.Steering() {
		age = max(age, port.results.LateFailures(a.query.kind()))
	}

	if age == 0 {
		return 0
	}
	const jitter = 200 * time.Millisecond
	return age + max(age/8, jitter)
}

// noteLateError records whether answers can be taken for successes.
func (a *Attempt) noteLateError(o Outcome, answered bool) {
	e := a.endpoint
	port := a.endpoint.port.Base()
	if o == Success {
		e.history.late.clear()
		port.late.clear()
		return
	}
	if !answered {
		return
	}

	now := port.table.now()
	age := now.Sub(a.query.Arrived)
	if age > lateErrorTime && !e.history.breaksAgain(now) {
		return
	}

	e.history.late.set(now, age)
	if o != Rejected && o != Throttled {
		port.late.set(now, age)
	}
}

// breaksAgain records that a long response has failed, and reports whether the endpoint
// keeps doing that.
func (h *history) breaksAgain(now time.Time) bool {
	gap := now.Sub(time.Unix(0, h.brokeAt.Load()))
	if gap >= minBreakGap {
		h.brokeAt.Store(now.UnixNano())
	}
	return gap >= minBreakGap && gap <= maxBreakGap
}

// lateFlag is set for a while after a response has begun well and ended with an error.
// Concurrent updates may get lost.
type lateFlag struct{ until, failedAfter atomic.Int64 }

func (f *lateFlag) set(now time.Time, age time.Duration) {
	if now.UnixNano() < f.until.Load() {
		earlier := time.Duration(f.failedAfter.Load())
		age = max(age, earlier-earlier/8)
	}
	f.failedAfter.Store(int64(max(age, 1)))
	f.until.Store(now.Add(lateErrorTime).UnixNano())
}

func (f *lateFlag) clear() {
	if f.until.Load() != 0 {
		f.until.Store(0)
	}
}

// age returns how old the failed responses were, or 0 if the flag is not set.
func (f *lateFlag) age(t *Table) time.Duration {
	if until := f.until.Load(); until == 0 || t.now().UnixNano() >= until {
		return 0
	}
	return time.Duration(f.failedAfter.Load())
}
