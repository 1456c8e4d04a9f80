package balance

import (
	"net/netip"
	"sync/atomic"
	"time"

	"causeway/lb"
	"causeway/lb/l7/internal/balance/internal/latency"
	"causeway/lb/l7/internal/balance/internal/results"
)

// Endpoint is a backend of a port. The same object is used for the backend's
// lifetime, regardless of health changes.
type Endpoint struct {
	port    *Port
	address netip.AddrPort
	row     atomic.Pointer[lb.Target]
	removed chan struct{}
	base    *Endpoint // set in a variant
	// cluster is nil for the server of an Unbalanced port.
	cluster atomic.Pointer[results.Cluster]

	active              atomic.Int64
	requests            atomic.Uint64
	failures            atomic.Uint64
	successes           atomic.Uint64
	consecutiveFailures atomic.Int32 // failures since the last success
	streaks             streaks
	unhealthy           atomic.Pointer[string]
	tlsError            atomic.Pointer[tlsError]
	ejections           atomic.Uint64
	// ejectedUntil is in Unix nanoseconds, or 0 if not ejected.
	ejectedUntil atomic.Int64
	// ejectedFor limits an ejection to some requests, which then use the other endpoints
	// of its cluster. It is nil for a full ejection.
	ejectedFor atomic.Pointer[results.Scope]
	history    *history
	// lastResortUntil is by Table.elapsed; see [Endpoint.IsLastResort].
	lastResortUntil atomic.Int64
	// since is when the endpoint was added or recovered. Zero means long ago.
	// Port.mu guards it.
	since time.Time
	// multiplier is the last ejection's length as a multiple of the first, and
	// restoredAt is when it ended. Port.mu guards both.
	multiplier int
	restoredAt time.Time
	// observed and pool are for least_latency; see fastest.
	observed latency.Backend
	pool     *pool
	// avoided is a copy of observed.Avoided that needs no lock.
	avoided atomic.Bool

	reach *reachability // a pointer keeps Endpoint comparable, as released
	valueCache
}

// Address returns the address to connect to.
func (e *Endpoint) Address() netip.AddrPort { return e.address }

type tlsError struct {
	at   time.Time
	text string
}

// SetTLSError records why a TLS handshake with the endpoint has failed.
func (e *Endpoint) SetTLSError(err error) {
	e.Base().tlsError.Store(&tlsError{time.Now(), err.Error()})
}

// TLSError returns why the latest handshake has failed, or "" if none has since
// the given time.
func (e *Endpoint) TLSError(since time.Time) string {
	if last := e.Base().tlsError.Load(); last != nil && !last.at.Before(since) {
		return last.text
	}
	return ""
}

// realAddress returns the address in the backend's own cluster. Unlike an alias
// IP, it is the same everywhere, so a hash key maps to the same backend from
// every cluster.
func (e *Endpoint) realAddress() netip.AddrPort {
	if real := e.Target().Real; real.IsValid() {
		return netip.AddrPortFrom(real, e.address.Port())
	}
	return e.address
}

// Target returns the endpoint's current row. The caller must not modify it.
func (e *Endpoint) Target() *lb.Target { return e.row.Load() }

// Port returns the port that e belongs to.
func (e *Endpoint) Port() *Port { return e.port }

// Removed returns a channel that is closed when the backend is removed.
// In-flight requests then finish, no new ones are sent, and idle connections
// close.
func (e *Endpoint) Removed() <-chan struct{} { return e.removed }

// InFlight returns the number of attempts in progress.
func (e *Endpoint) InFlight() int { return int(e.active.Load()) }

// Counts returns the numbers of total and failed attempts.
func (e *Endpoint) Counts() (requests, failures uint64) { return e.requests.Load(), e.failures.Load() }

// Begin records the start of an attempt.
func (e *Endpoint) Begin() {
	e.active.Add(1)
	e.requests.Add(1)
	if e.base != nil {
		e.port.variant.requests.Add(1)
		e.base.Begin()
	}
}

// End records the outcome of an attempt started with Begin. Unlike [Attempt.End], it
// knows nothing about the request, so a failure counts against the endpoint for all.
func (e *Endpoint) End(r Outcome) {
	e.release()
	e.count(r, r.Failed())
}

// release ends what Begin has started.
func (e *Endpoint) release() {
	e.active.Add(-1)
	if e.base != nil {
		e.port.variant.requests.Add(-1)
		e.base.release()
	}
}

// count updates the counters, and the streaks that eject the endpoint for all requests.
// ejects means that the outcome extends the Service's streak.
func (e *Endpoint) count(r Outcome, ejects bool) {
	if r == Neutral || r == Abandoned {
		return
	}

	limit := e.port.Route().Options.OutlierFailures
	if o := e.port.outliers(); o != nil {
		limit = 0
		if e.streaks.record(o, r) {
			e.port.eject(e, nil)
		}
	}

	if !r.Failed() {
		e.successes.Add(1)
		if e.consecutiveFailures.Load() != 0 {
			e.consecutiveFailures.Store(0)
		}
		return
	}

	e.failures.Add(1)
	if ejects && limit > 0 && int(e.consecutiveFailures.Add(1)) >= limit {
		e.port.eject(e, nil)
	}
}

// isEjected reports whether the endpoint is ejected for all requests.
func (e *Endpoint) isEjected() bool { return e.ejectedUntil.Load() != 0 && e.ejectedFor.Load() == nil }

// condition ranks endpoints, best first.
type condition int

const (
	healthy     condition = iota
	drained               // healthy, but its cluster is drained
	suspect               // fails its check or is ejected
	failing               // both
	terminating           // quarantined in favor of ready backends
	nodeDown              // its node is dead or drained
	reserved              // only in a plan: its cluster must not be used
)

func (e *Endpoint) condition() condition {
	row := e.row.Load()
	unhealthy := e.unhealthy.Load() != nil
	ejected := e.isEjected()
	switch {
	case row.Quarantined && row.Terminating:
		return terminating
	case row.Quarantined && (!row.Drained || row.NodeDown):
		return nodeDown
	case unhealthy && ejected:
		return failing
	case unhealthy || ejected:
		return suspect
	case row.Quarantined:
		return drained
	}
	return healthy
}

// slowStartFraction returns the fraction of its share that slow start allows the
// endpoint.
func (e *Endpoint) slowStartFraction(slow time.Duration, now time.Time) float64 {
	age := now.Sub(e.since)
	if slow <= 0 || e.since.IsZero() || age >= slow {
		return 1
	}
	return max(minStartFraction, float64(age)/float64(slow))
}

// Health returns the current health state.
func (e *Endpoint) Health() Health {
	h := Health{
		Quarantined: e.row.Load().Quarantined, Ejected: e.ejectedUntil.Load() != 0,
		Ejections: e.ejections.Load(),
		Failing:   max(e.Base().history.inARow.Load(), e.consecutiveFailures.Load()) >= failingFrom || e.isSilentForAll(),
	}
	if reason := e.unhealthy.Load(); reason != nil {
		h.Unhealthy, h.Reason = true, *reason
	}
	return h
}

// SetHealthy records the result of the active health check.
func (e *Endpoint) SetHealthy(healthy bool, reason string) {
	was := e.unhealthy.Load() == nil
	if healthy {
		e.unhealthy.Store(nil)
	} else {
		e.unhealthy.Store(&reason)
	}

	if was == healthy {
		return
	}

	p := e.port
	p.table.mu.RLock()
	defer p.table.mu.RUnlock()

	if healthy {
		p.mu.Lock()
		e.since = p.table.now()
		p.mu.Unlock()
	}
	p.rebuild()
}
