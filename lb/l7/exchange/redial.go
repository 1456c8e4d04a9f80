package exchange

import (
	"errors"
	"net"
	"slices"
	"time"

	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/silence"
)

// maxRedials limits the extra connection attempts of one request.
const maxRedials = 5

// maxHandshakes limits the failed TLS handshakes of one request. They are costly,
// and usually all of a port's backends have the same certificate.
const maxHandshakes = 3

// NodeDown reports whether e's node is out of service. A terminating or drained
// pod is quarantined too, but must be left to finish its requests.
func NodeDown(e *balance.Endpoint) bool { return e.Target().NodeDown }

// Redial returns to a backend whose connection attempt timed out, once no other
// is left. The connect timeout is short for the sake of failover, but a server
// with a full listen queue drops SYNs, and a direct client would keep trying.
// It also counts the retries of a [RetryRule].
type Redial struct {
	slow *balance.Endpoint
	// silent is a backend whose dial was given up early. That does not count as a try: the
	// balancer avoids it if it can, and otherwise the request waits for it after all.
	silent  *balance.Endpoint
	granted *RetryRule // the rule that has granted the next attempt
	retries int32

	count, handshakes, moves uint8
}

// Retry takes one of rule's attempts, unless none is left or the backoff would
// outlast deadline, which may be zero.
func (r *Redial) Retry(rule *RetryRule, deadline time.Time) bool {
	if r.silent != nil {
		return true
	}
	if int(r.retries) >= rule.Attempts || (!deadline.IsZero() && time.Until(deadline) <= rule.Backoff) {
		return false
	}
	r.retries++
	r.granted = rule
	return true
}

// Backoff returns how long to wait before the next Pick.
func (r *Redial) Backoff() time.Duration {
	if r.granted == nil {
		return 0
	}
	return r.granted.Backoff
}

// Failed records that connecting to e has failed.
func (r *Redial) Failed(e *balance.Endpoint, err error) {
	if errors.Is(err, ErrHandshake) {
		r.handshakes++
	} else if errors.Is(err, silence.ErrNoAnswer) && r.moves < maxRedials {
		r.silent = e
		r.moves++
	} else if late := net.Error(nil); errors.As(err, &late) && late.Timeout() && !NodeDown(e) {
		r.slow = e
	}
}

// Pick is like [balance.Port.Pick], with such a backend as the last resort.
func (r *Redial) Pick(port *balance.Port, q *balance.Query) (*balance.Endpoint, error) {
	if r.handshakes >= maxHandshakes {
		return nil, balance.ErrNoBackend
	}

	if r.silent != nil {
		q.Tried = slices.DeleteFunc(q.Tried, func(e *balance.Endpoint) bool {
			return e == r.silent
		})
		r.silent = nil
	}

	e, err := port.Pick(q)
	if r.granted != nil {
		r.granted = nil
		if err == balance.ErrNoBackend || (err == nil && NodeDown(e)) {
			q.Tried = q.Tried[:0]
			return port.Pick(q)
		}
	}

	if err != balance.ErrNoBackend || r.slow == nil || r.count == maxRedials || port.Route().Options.TryTimeout > 0 {
		return e, err
	}

	q.Tried = slices.DeleteFunc(q.Tried, func(e *balance.Endpoint) bool { return e == r.slow })
	r.slow = nil
	r.count++
	return port.Pick(q)
}
