package translate

import (
	"context"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// idleTimedOut is the failure of a response that exceeds the idle timeout.
var idleTimedOut = &failure{status: http.StatusGatewayTimeout, grpc: 14, text: "quiet for too long"}

// idleTimer enforces the idle timeout on a request's body and response, since
// HTTP/1 has no other liveness check. A nil *idleTimer enforces nothing.
type idleTimer struct {
	c          *call
	limit      time.Duration
	cancel     context.CancelCauseFunc
	timer      *time.Timer
	last       atomic.Int64 // last progress, in Unix nanoseconds
	responding atomic.Bool  // the response has started

	mu      sync.Mutex // keeps the request's handler from returning while held
	stopped bool
}

// startIdleTimer starts the idle timer, initially for the request body. It
// returns nil if there is no timeout or both sides use HTTP/2.
func (c *call) startIdleTimer(cancel context.CancelCauseFunc) *idleTimer {
	limit := c.record.Port.Route().Options.IdleTimeout
	if limit <= 0 || c.http2 && c.r.ProtoMajor == 2 {
		return nil
	}
	q := &idleTimer{c: c, limit: limit, cancel: cancel}
	q.touch()
	q.timer = time.AfterFunc(time.Hour, q.check)
	q.timer.Reset(limit) // Start it only once q.timer is set, which look uses.
	return q
}

func (q *idleTimer) touch() {
	if q != nil {
		q.last.Store(time.Now().UnixNano())
	}
}

// markResponding switches the idle timer to the response.
func (q *idleTimer) markResponding() {
	if q != nil {
		q.touch()
		q.responding.Store(true)
	}
}

func (q *idleTimer) stop() {
	if q != nil {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.stopped = true
		q.timer.Stop()
	}
}

func (q *idleTimer) check() {
	q.mu.Lock()
	defer q.mu.Unlock()
	since := time.Since(time.Unix(0, q.last.Load()))
	switch {
	case q.stopped:
	case !q.responding.Load() && q.c.body.ended():
		q.timer.Reset(q.limit) // The backend may take its time.
	case since < q.limit:
		q.timer.Reset(q.limit - since)
	case !q.responding.Load():
		q.cancel(bodyTimedOut)
	default:
		q.cancel(idleTimedOut)
		_ = http.NewResponseController(q.c.w).SetWriteDeadline(longAgo)
	}
}
