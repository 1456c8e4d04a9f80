package exchange

import "time"

// minRate enforces a minimum transfer rate. Only time spent waiting for the client
// counts, so that a slow backend is never held against it. Each direction belongs
// to one goroutine at a time.
type minRate struct {
	perSecond        int64
	grace            time.Duration
	upload, download stopwatch
}

// stopwatch sums up the waits for a client.
type stopwatch struct {
	total time.Duration // of the waits that have ended
	since time.Time     // start of the current wait, or zero
}

// deadline starts, continues or ends a wait. During one, it returns when the average
// rate will have fallen below the minimum, unless more than bytes are transferred.
func (m *minRate) deadline(w *stopwatch, waiting bool, bytes int64, now time.Time) time.Time {
	if !waiting {
		if !w.since.IsZero() {
			w.total += now.Sub(w.since)
			w.since = time.Time{}
		}
		return time.Time{}
	}

	if w.since.IsZero() {
		w.since = now
	}

	const maxSeconds = 1 << 30 // so that a Duration cannot overflow
	earned := time.Duration(min(float64(bytes)/float64(m.perSecond), maxSeconds) * float64(time.Second))
	return w.since.Add(max(earned, m.grace) - w.total)
}

// SetMinRate requires the client to send and to read perSecond bytes for each second
// that the proxy waits for it, once that has been longer than grace. 0 allows any rate.
func (p *Plan) SetMinRate(perSecond int64, grace time.Duration) {
	p.rate = nil
	if perSecond > 0 {
		p.rate = &minRate{perSecond: perSecond, grace: grace}
	}
}

// HasMinRate reports whether a minimum rate is set. p may be nil.
func (p *Plan) HasMinRate() bool { return p != nil && p.rate != nil }

// AwaitUpload records whether the engine is waiting for more of the request's body,
// of which it has received bytes. It returns the deadline of that wait, or zero.
// p may be nil.
func (p *Plan) AwaitUpload(waiting bool, received int64) time.Time {
	if !p.HasMinRate() {
		return time.Time{}
	}
	return p.rate.deadline(&p.rate.upload, waiting, received, time.Now())
}

// AwaitDownload is [Plan.AwaitUpload] for a wait until the client has accepted
// sent bytes of the response.
func (p *Plan) AwaitDownload(waiting bool, sent int64) time.Time {
	if !p.HasMinRate() {
		return time.Time{}
	}
	return p.rate.deadline(&p.rate.download, waiting, sent, time.Now())
}
