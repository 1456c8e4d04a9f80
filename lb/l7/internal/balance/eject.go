package balance

import (
	"errors"
	"net"
	"time"

	"causeway/lb"
	"causeway/lb/l7/internal/balance/internal/results"
)

// maxEjection bounds the growth of repeated ejections.
const maxEjection = 5 * time.Minute

// ejectionTime is the length of the nth consecutive ejection.
func ejectionTime(o *lb.L7Options, n int) time.Duration {
	return max(o.EjectFor, min(maxEjection, time.Duration(n)*o.EjectFor))
}

// eject temporarily removes a repeatedly failing endpoint, unless too many are already
// ejected. With a scope, it does so only for those requests.
func (p *Port) eject(e *Endpoint, only *results.Scope) {
	p.table.mu.RLock()
	defer p.table.mu.RUnlock()
	if p.tryEject(e, only) {
		p.rebuild()
	}
}

func (p *Port) tryEject(e *Endpoint, only *results.Scope) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.endpoints[e.address] != e || e.isEjected() {
		return false
	}

	current := e.ejectedFor.Load()
	if current != nil && only != nil {
		e.ejectedFor.Store(new(current.Merge(*only)))
		return false
	}

	var length time.Duration
	if o := p.outliers(); o != nil {
		length = p.routeEjection(o, e)
	} else {
		length = p.serviceEjection(e, only == nil)
	}

	if length < 0 {
		return false
	}

	e.ejectedFor.Store(only)
	e.ejectedUntil.Store(p.table.now().Add(length).UnixNano())
	e.consecutiveFailures.Store(0)
	e.streaks.reset()
	e.ejections.Add(1)
	if e.base != nil {
		e.base.ejections.Add(1) // for the Service's metrics
	}
	if current == nil {
		p.ejected++
	}
	return true
}

// serviceEjection returns how long to eject e for, and counts that toward its next
// ejection. It returns -1 if too many are ejected. mu is held.
func (p *Port) serviceEjection(e *Endpoint, full bool) time.Duration {
	o := &p.current.Load().Options
	all := len(p.endpoints)
	allowed := all * o.MaxEjected / 100

	// For a small port, the percentage would round down to no ejections.
	if all >= 2 && o.MaxEjected > 0 {
		allowed = max(1, allowed)
	}

	// What is ejected for one caller must not keep a dead endpoint in use for all.
	ejected := p.ejected
	if full && ejected >= allowed {
		ejected = 0
		for _, other := range p.endpoints {
			if other.isEjected() {
				ejected++
			}
		}
	}

	if ejected >= allowed || all < 2 {
		return -1
	}

	if !e.restoredAt.IsZero() && p.table.now().Sub(e.restoredAt) > maxEjection {
		e.multiplier = 0 // It has been healthy for a long time.
	}
	e.multiplier++
	return ejectionTime(o, e.multiplier)
}

// clientDialError wraps a dial error that is not the backend's fault.
type clientDialError struct{ error }

func (u clientDialError) Unwrap() error { return u.error }

// Connect calls dial, and wraps its error for [OutcomeOf] to classify.
func (e *Endpoint) Connect(dial func() (net.Conn, error)) (net.Conn, error) {
	before := e.successes.Load()
	conn, err := dial()
	if err != nil && isTimeout(err) && e.successes.Load() != before {
		err = clientDialError{err}
	}
	return conn, err
}

// OutcomeOf classifies a failed attempt. A client that the backend's policy
// denies must not get the backend ejected for other clients.
func OutcomeOf(err error) Outcome {
	if errors.As(err, new(clientDialError)) {
		return Neutral
	}
	return Failure
}

// Excuse marks an error as no fault of the backend, for [OutcomeOf].
func Excuse(err error) error { return clientDialError{err} }
