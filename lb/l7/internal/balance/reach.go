package balance

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// maxIdentities bounds the client identities remembered for one endpoint.
const maxIdentities = 1024

// reachability records which client identities can connect to an endpoint.
// A network policy drops packets, so to a denied client a healthy backend looks
// like a dead one. Connect timeouts therefore eject it per identity first.
type reachability struct {
	// until is when the last per-identity ejection ends, in Unix nanoseconds.
	// While it is zero, Pick needs neither the lock nor the clock.
	until   atomic.Int64
	mu      sync.Mutex
	clients map[uint32]reach
}

// reach is one identity's history with an endpoint.
type reach struct {
	admitted  bool // it has connected since its last ejection
	timeouts  int  // consecutive
	ejections int  // consecutive
	until     time.Time
}

// ConnectAs is [Endpoint.Connect] for a client identity. Repeated timeouts make
// [Port.Pick] avoid the endpoint for that identity. They count toward ejection
// for all clients only if every identity that used to connect now times out.
func (e *Endpoint) ConnectAs(identity uint32, dial func() (net.Conn, error)) (net.Conn, error) {
	conn, err := e.Connect(dial)
	if err == nil {
		e.reach.mu.Lock()
		defer e.reach.mu.Unlock()
		e.reach.set(identity, reach{admitted: true})
		return conn, nil
	}
	if errors.Is(err, context.Canceled) || (isTimeout(err) && !e.timedOut(identity)) {
		err = clientDialError{err}
	}
	return nil, err
}

func isTimeout(err error) bool {
	var failure net.Error
	return errors.As(err, &failure) && failure.Timeout()
}

// set stores an identity's history. mu is held.
func (r *reachability) set(identity uint32, history reach) {
	if r.clients == nil || len(r.clients) >= maxIdentities {
		r.clients = map[uint32]reach{}
	}
	r.clients[identity] = history
}

// timedOut records a connect timeout, and reports whether it is evidence
// against the backend rather than against the client.
func (e *Endpoint) timedOut(identity uint32) bool {
	r := e.reach
	o := &e.port.Route().Options
	now := e.port.table.now()

	r.mu.Lock()
	defer r.mu.Unlock()

	history := r.clients[identity]
	admitted := history.admitted
	history.timeouts++
	if o.OutlierFailures > 0 && o.MaxEjected > 0 && history.timeouts >= o.OutlierFailures &&
		!now.Before(history.until) {
		history.ejections++
		history.admitted, history.until = false, now.Add(ejectionTime(o, history.ejections))
		r.until.Store(max(r.until.Load(), history.until.UnixNano()))
	}

	r.set(identity, history)
	for _, other := range r.clients {
		if other.admitted && other.timeouts == 0 {
			return false
		}
	}
	return admitted
}

// unreachableFor reports whether the endpoint is ejected for one identity.
func (e *Endpoint) unreachableFor(identity uint32) bool {
	r := e.reach
	if r.until.Load() == 0 {
		return false
	}
	now := e.port.table.now()
	r.mu.Lock()
	defer r.mu.Unlock()
	if now.UnixNano() >= r.until.Load() {
		r.until.Store(0)
	}
	return now.Before(r.clients[identity].until)
}
