package http1

import (
	"sync/atomic"
	"time"
)

// replay records the part of a request body that arrives after the header block,
// so that the request can be retried without being delayed.
type replay struct {
	state atomic.Int32
	room  int     // bytes that may still be recorded
	body  *buffer // owned by the upload until it is done
}

// States of a replay.
const (
	discarding int32 = iota // the request cannot be retried
	recording
	claimed // a retry needs every byte that is read until the upload stops
)

// record keeps p, and reports whether that has exceeded the limit instead.
func (r *replay) record(p []byte) (overflowed bool) {
	if r.state.Load() == discarding {
		return false
	}

	r.room -= len(p)
	if r.room < 0 && r.state.CompareAndSwap(recording, discarding) {
		r.release()
		return true
	}

	if r.body == nil {
		r.body = takeBuffer(len(p))
	}
	r.body = r.body.add(p)
	return false
}

func (r *replay) release() {
	r.body.release()
	r.body = nil
}

// buffered returns the number of body bytes in x.out.
func (x *transfer) buffered() int { return len(x.req.body()) + x.replayed }

// replayable reports whether the proxy has all that it has read of the body.
func (x *transfer) replayable() bool {
	if x.up != nil {
		return x.up.replay.state.Load() != discarding
	}
	// An upgrade is offered only with a complete body, which a retry must not change.
	return x.req.complete || (x.req.length <= bodyBuffer && !x.req.wantsUpgrade)
}

// rewind stops the upload of a failed attempt, whose backend connection is closed,
// and appends the bytes it read to the request. It fails if the body is malformed.
func (x *transfer) rewind() *protocolError {
	up := x.up
	c := x.c
	if up == nil {
		return nil
	}

	c.readUntil(longAgo)
	<-up.done
	c.readUntil(time.Time{})
	c.arm(time.Time{}, scopeBackend)
	if up.bodyErr != nil {
		return up.bodyErr
	}

	if body := up.replay.body; body != nil {
		x.out = x.out.add(body.bytes())
		x.replayed += body.len()
		up.replay.release()
	}
	x.up, x.req.complete, x.pipelined = nil, up.last.Load(), up.rest
	return nil
}
