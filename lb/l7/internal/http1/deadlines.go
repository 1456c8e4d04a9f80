package http1

import (
	"sync/atomic"
	"time"
)

// deadlines holds the time limits of a request. Zero means no limit.
type deadlines struct {
	request time.Time     // of the request as a whole
	attempt time.Time     // of this attempt, including the response body
	try     time.Duration // how long an attempt may wait for the response
	header  time.Duration // the same, but not for a connection
	idle    time.Duration // how long a body may make no progress
	// response, if not nil, is a deadline that starts when the upload ends.
	response *responseDeadline
}

// responseDeadline is shared by the goroutines of an upload and of its response.
type responseDeadline struct {
	timeout time.Duration
	at      atomic.Pointer[time.Time]
}

// limitResponse adds a timeout that starts at the end of the request, which may be now.
func (d *deadlines) limitResponse(timeout time.Duration, requestEnded bool) {
	d.response = nil
	switch {
	case timeout <= 0:
	case requestEnded:
		d.request = sooner(d.request, time.Now().Add(timeout))
	default:
		d.response = &responseDeadline{timeout: timeout}
	}
}

// endUpload starts the timeout of limitResponse.
func (d *deadlines) endUpload() {
	if r := d.response; r != nil {
		r.at.CompareAndSwap(nil, new(time.Now().Add(r.timeout)))
	}
}

// whole returns when the request times out, whatever its attempts do.
func (d *deadlines) whole() time.Time {
	if d.response == nil || d.response.at.Load() == nil {
		return d.request
	}
	return sooner(d.request, *d.response.at.Load())
}

// earliest returns when the request or its current attempt times out.
func (d *deadlines) earliest() time.Time { return sooner(d.whole(), d.attempt) }

// within returns the earlier of that and timeout from now, unless timeout is 0.
func (d *deadlines) within(timeout time.Duration) time.Time {
	if timeout <= 0 {
		return d.earliest()
	}
	return sooner(d.earliest(), time.Now().Add(timeout))
}

// maxConnectionWait limits the wait for a backend that is at its connection limit.
const maxConnectionWait = 5 * time.Minute

// forConnection returns the deadline for getting a backend connection.
func (d *deadlines) forConnection() time.Time {
	if d.try <= 0 {
		return d.within(maxConnectionWait)
	}
	return d.within(d.try)
}

// forResponse returns the deadline for the response headers.
func (d *deadlines) forResponse() time.Time {
	if d.header > 0 && (d.try <= 0 || d.header < d.try) {
		return d.within(d.header)
	}
	return d.within(d.try)
}

// forBody returns the deadline for the next bytes of a body.
func (d *deadlines) forBody() time.Time { return d.within(d.idle) }

// passed reports whether a deadline, which may be zero, has passed.
func passed(deadline time.Time) bool { return !deadline.IsZero() && !time.Now().Before(deadline) }

// sooner returns the earlier of two times, where zero means never.
func sooner(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}

// after returns now+d, or the zero Time if d is not positive.
func after(now time.Time, d time.Duration) time.Time {
	if d <= 0 {
		return time.Time{}
	}
	return now.Add(d)
}
