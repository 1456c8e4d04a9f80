package balance

import (
	"slices"
	"sync"
	"sync/atomic"

	"causeway/lb/l7/internal/balance/internal/results"
)

// history holds an endpoint's recent responses, for comparison with the other
// endpoints of its cluster. Clusters are compared in failover.go.
type history struct {
	// errors is the moving share of responses that are errors of any kind, in units of
	// errorScale. Concurrent updates may get lost.
	errors atomic.Uint32
	late   lateFlag
	// brokeAt is when it last broke a long response, and answeredAt when it last answered
	// on a path whose habits are being learned. Both are in Unix nanoseconds.
	brokeAt, answeredAt atomic.Int64
	// inARow counts the failures since the last response that was none.
	inARow atomic.Int32
	// lastFailure is the port's number of its latest failure.
	lastFailure atomic.Uint64

	// mu guards the current streak, and the number of its first failure.
	mu     sync.Mutex
	streak results.Evidence
	first  uint64
}

const (
	errorScale = 1 << 16
	// errorSamples is about the number of responses behind history.errors.
	errorSamples = 8
	// errorMargin exceeds the usual difference between equal endpoints.
	errorMargin = errorScale / 5
	// failingFrom failures in a row make an endpoint [Health.Failing].
	failingFrom = 3
)

func (h *history) countError(isError bool) {
	old := h.errors.Load()
	share := old * (errorSamples - 1) / errorSamples
	if isError {
		share += errorScale / errorSamples
	}
	if share != old {
		h.errors.Store(share)
	}
}

// errsMore reports whether e responds with clearly more errors than another endpoint.
// Errors are often fast, so it would seem less busy, and attract the other's requests.
func (e *Endpoint) errsMore(other *Endpoint) bool {
	return e.history.errors.Load() > other.history.errors.Load()+errorMargin
}

// endStreak records a response that is no failure.
func (e *Endpoint) endStreak() {
	if h := e.history; h.inARow.Load() != 0 {
		h.inARow.Store(0)
	}
	if e.base != nil {
		e.base.endStreak()
	}
}

// extendStreak records a failure that the request may have caused. A full streak ejects
// the endpoint for such requests, if another one of its cluster has not failed meanwhile.
func (e *Endpoint) extendStreak(kind results.Kind) {
	scope, first, full := e.addFailure(kind)
	if e.base != nil {
		e.base.history.inARow.Add(1)
	}

	if !full {
		return
	}

	better := func(other *Endpoint) bool {
		failed := other.history.lastFailure.Load() >= first || other.consecutiveFailures.Load() > 0
		return other.cluster.Load() == e.cluster.Load() && !failed &&
			other.ejectedUntil.Load() == 0 && other.condition() <= e.condition()
	}
	if slices.ContainsFunc(e.port.Endpoints(), better) {
		e.port.eject(e, &scope)
	}
}

// addFailure returns the scope of the streak and its first failure, once it is full.
func (e *Endpoint) addFailure(kind results.Kind) (scope results.Scope, first uint64, full bool) {
	h := e.history
	h.mu.Lock()
	defer h.mu.Unlock()

	number := e.port.failures.Add(1)
	h.lastFailure.Store(number)
	if h.inARow.Add(1) == 1 || h.streak.Failures() == 0 {
		h.streak = results.Evidence{}
		h.first = number
	}
	h.streak.Add(kind, true)

	// A route with its own outlier detection follows Envoy instead.
	limit := e.port.Route().Options.OutlierFailures
	if limit == 0 || h.streak.Failures() < limit || e.port.outliers() != nil {
		return results.Scope{}, 0, false
	}

	scope = h.streak.Scope()
	h.streak = results.Evidence{}
	return scope, h.first, true
}

// isEjectedFor reports whether the endpoint is ejected for requests such as q.
func (e *Endpoint) isEjectedFor(q *Query) bool {
	only := e.ejectedFor.Load()
	return only != nil && only.Covers(q.kind())
}

// sibling returns another endpoint of e's cluster that is not ejected for q, or nil.
func (p *plan) sibling(e *Endpoint, q *Query) *Endpoint {
	return p.find(q, func(other *Endpoint) bool {
		return other.cluster.Load() == e.cluster.Load() && other.condition() <= p.condition &&
			!other.isEjectedFor(q) && !other.unreachableFor(q.Identity) && q.permits(other)
	})
}
