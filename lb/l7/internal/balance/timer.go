package balance

import (
	"time"

	"causeway/lb/l7/internal/balance/internal/latency"
)

// Timer measures an attempt's time to its answer for least_latency, so that a long
// stream does not count as slow. Only its first result counts. The zero value does
// nothing. An [Attempt] includes one.
type Timer struct {
	endpoint *Endpoint
	pool     *pool
	attempt  latency.Attempt
}

// Time starts the timer of an attempt. Responded or Stop must follow.
func (e *Endpoint) Time() Timer { return e.timeFor(0) }

func (e *Endpoint) timeFor(caller uint64) Timer {
	f := e.port.plan.Load().fastest
	if f == nil {
		return Timer{}
	}
	now := e.port.table.elapsed()
	f.mu.Lock()
	defer f.mu.Unlock()
	if e.pool == nil {
		return Timer{}
	}
	return Timer{endpoint: e, pool: e.pool, attempt: e.pool.Begin(now, caller)}
}

// Dialed discounts the round trip for a new connection, which would make a
// rarely used cluster seem twice as far.
func (t *Timer) Dialed() {
	if e := t.endpoint; e != nil {
		t.attempt.Began = min(t.attempt.Began+e.RTT(), e.port.table.elapsed())
	}
}

// Responded records the response's status, and its gRPC status or -1.
func (t *Timer) Responded(status, grpc int) { t.finish(OutcomeOfResponse(status, grpc)) }

// Stop records that the attempt has ended without a response.
func (t *Timer) Stop(o Outcome) {
	if !o.Failed() {
		o = Neutral
	}
	t.finish(o)
}

// hold ends the timer without a result, and returns its time, or 0 if it was not running.
func (t *Timer) hold() (took time.Duration) {
	if t.endpoint != nil {
		took = max(1, t.endpoint.port.table.elapsed()-t.attempt.Began)
	}
	t.discard()
	return took
}

func (t *Timer) finish(o Outcome) {
	switch {
	case t.endpoint == nil:
	case o == Success:
		t.end(latency.Served)
	case o == Rejected:
		t.end(latency.Rejected)
	case o == ServerError:
		t.end(latency.Failed)
	case o == Throttled, o.Failed():
		t.end(latency.Shed)
	default:
		t.end(latency.Canceled)
	}
}

// discard ends an attempt that says nothing about the endpoint.
func (t *Timer) discard() {
	if t.endpoint != nil {
		t.end(latency.Ignored)
	}
}

func (t *Timer) end(r latency.Result) {
	e := t.endpoint
	f := e.port.fastest
	now := e.port.table.elapsed()
	f.mu.Lock()
	t.pool.End(t.attempt, &e.observed, now, r)
	if avoided := e.observed.Avoided(); avoided != e.avoided.Load() {
		e.avoided.Store(avoided)
	}
	f.mu.Unlock()
	*t = Timer{}
}
