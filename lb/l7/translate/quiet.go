package translate

import (
	"context"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// quietTooLong is the failure of a response that exceeds the idle timeout.
var quietTooLong = &failure{status: http.StatusGatewayTimeout, grpc: 14, text: "quiet for too long"}

// quiet enforces the idle timeout on a request's body and response, since
// HTTP/1 has no other liveness check. A nil *quiet enforces nothing.
type quiet struct {
	c      *call
	limit  time.Duration
	cancel context.CancelCauseFunc
	timer  *time.Timer
	last   atomic.Int64 // last progress, in Unix nanoseconds
	answer atomic.Bool  // the response has started

	mu   sync.Mutex // keeps the request's handler from returning while held
	over bool
}

// watch starts the idle timer, initially for the request body. It returns nil
// if there is no timeout or both sides use HTTP/2.
func (c *call) watch(cancel context.CancelCauseFunc) *quiet {
	limit := c.record.Port.Route().Options.IdleTimeout
	if limit <= 0 || c.http2 && c.r.ProtoMajor == 2 {
		return nil
	}
	q := &quiet{c: c, limit: limit, cancel: cancel}
	q.moved()
	q.timer = time.AfterFunc(time.Hour, q.look)
	q.timer.Reset(limit) // Start it only once q.timer is set, which look uses.
	return q
}

func (q *quiet) moved() {
	if q != nil {
		q.last.Store(time.Now().UnixNano())
	}
}

// answering switches the idle timer to the response.
func (q *quiet) answering() {
	if q != nil {
		q.moved()
		q.answer.Store(true)
	}
}

func (q *quiet) stop() {
	if q != nil {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.over = true
		q.timer.Stop()
	}
}

func (q *quiet) look() {
	q.mu.Lock()
	defer q.mu.Unlock()
	since := time.Since(time.Unix(0, q.last.Load()))
	switch {
	case q.over:
	case !q.answer.Load() && q.c.body.ended():
		q.timer.Reset(q.limit) // The backend may take its time.
	case since < q.limit:
		q.timer.Reset(q.limit - since)
	case !q.answer.Load():
		q.cancel(bodyTooLate)
	default:
		q.cancel(quietTooLong)
		_ = http.NewResponseController(q.c.w).SetWriteDeadline(longAgo)
	}
}
