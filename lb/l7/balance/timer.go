package balance

import (
	"net/http"

	"causeway/lb/l7/balance/internal/latency"
)

// Timer measures an attempt's time to the response headers for least_latency, so
// that a long stream does not count as slow. Only its first result counts. The
// zero value does nothing.
type Timer struct {
	endpoint *Endpoint
	pool     *pool
	attempt  latency.Attempt
}

// Time starts the timer of an attempt. Responded or Stop must follow.
func (e *Endpoint) Time() Timer {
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
	return Timer{e, e.pool, e.pool.Begin(now)}
}

// Dialed discounts the round trip for a new connection, which would make a
// rarely used cluster seem twice as far.
func (t *Timer) Dialed() {
	if e := t.endpoint; e != nil {
		t.attempt.Began = min(t.attempt.Began+e.RTT(), e.port.table.elapsed())
	}
}

// Responded records the response's status, and its gRPC status or -1.
func (t *Timer) Responded(status, grpc int) {
	const resourceExhausted = 8
	switch outcome := max(OutcomeOfStatus(status), OutcomeOfGRPC(grpc)); {
	case t.endpoint == nil:
	case outcome == Unavailable, status == http.StatusTooManyRequests, grpc == resourceExhausted:
		t.end(latency.Shed)
	case outcome == ServerError:
		t.end(latency.Failed)
	case status >= http.StatusBadRequest, grpc > 0:
		t.end(latency.Rejected)
	default:
		t.end(latency.Served)
	}
}

// Stop records that the attempt has ended without a response.
func (t *Timer) Stop(o Outcome) {
	switch {
	case t.endpoint == nil:
	case o.Failed():
		t.end(latency.Shed)
	default:
		t.end(latency.Canceled)
	}
}

func (t *Timer) end(r latency.Result) {
	e := t.endpoint
	f, now := e.port.fastest, e.port.table.elapsed()
	f.mu.Lock()
	t.pool.End(t.attempt, &e.observed, now, r)
	f.mu.Unlock()
	*t = Timer{}
}
