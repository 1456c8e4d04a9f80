package balance

import (
	"errors"
	"net"
	"time"
)

// longestEjection bounds an ejection, however often there was one before.
const longestEjection = 5 * time.Minute

// eject takes an endpoint that fails again and again out of the plan for a while, unless too many are out already.
func (p *Port) eject(e *Endpoint) {
	p.table.mu.RLock()
	defer p.table.mu.RUnlock()
	if p.takeOut(e) {
		p.rebuild()
	}
}

func (p *Port) takeOut(e *Endpoint) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	o, all := &p.current.Load().Options, len(p.endpoints)
	allowed := all * o.MaxEjected / 100
	if all >= 2 && o.MaxEjected > 0 {
		allowed = max(1, allowed)
	}
	select {
	case <-e.removed:
		return false
	default:
	}
	if e.ejectedUntil.Load() != 0 || p.ejected >= allowed || all < 2 {
		return false
	}
	if !e.back.IsZero() && p.table.now().Sub(e.back) > longestEjection {
		e.multiplier = 0 // It has been well for a long time.
	}
	e.multiplier++
	e.ejectedUntil.Store(p.table.now().Add(min(longestEjection, time.Duration(e.multiplier)*o.EjectFor)).UnixNano())
	e.inARow.Store(0)
	e.ejections.Add(1)
	p.ejected++
	return true
}

// unwelcome is the error of a connection that got no answer while others did.
type unwelcome struct{ error }

func (u unwelcome) Unwrap() error { return u.error }

// Connect returns what dial does, with an error that OutcomeOf can judge.
func (e *Endpoint) Connect(dial func() (net.Conn, error)) (net.Conn, error) {
	before := e.successes.Load()
	conn, err := dial()
	if late := net.Error(nil); errors.As(err, &late) && late.Timeout() && e.successes.Load() != before {
		err = unwelcome{err}
	}
	return conn, err
}

// OutcomeOf a try that has failed. A client that a backend's policy keeps out must not
// have it ejected for those that it serves.
func OutcomeOf(err error) Outcome {
	if errors.As(err, new(unwelcome)) {
		return Neutral
	}
	return Failure
}
