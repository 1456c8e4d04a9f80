package http1

import (
	"bytes"
	"errors"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/bridge"
	"causeway/lb/l7/internal/transport"
)

// This file tells exchange.Judge how an attempt has ended, and carries out its judgment.

// progress returns the request's state, as of an attempt that has a connection.
func (x *transfer) progress() exchange.Progress {
	options := &x.record.Port.Route().Options
	grpc := bytes.HasPrefix(x.req.find("content-type"), []byte("application/grpc"))
	return exchange.Progress{
		GRPC: -1, Sent: true, Uploading: x.uploading(),
		Idempotent: x.req.idempotent(), Replayable: x.replayable(),
		MayResend: x.retries < options.Retries,
		Pinned:    x.c.client.Pin() != nil, HasDeadline: x.req.find("grpc-timeout") != nil,
		RetryUnavailable: grpc && options.RetryUnavailable, Rule: x.plan.Retry(),
	}
}

// retryable reports whether the request would be retried if its backend were lost.
func (x *transfer) retryable() bool {
	return x.replayable() && (x.req.idempotent() || x.plan.Retry().RepeatsAnyMethod())
}

// handleConnectError handles a failure to connect. It returns true to try
// another endpoint, and false if it has ended the request instead.
func (x *transfer) handleConnectError(e *balance.Endpoint, err error) bool {
	if x.c.ctx.Err() != nil {
		x.attempt.End(balance.Neutral)
		x.record.Local = "proxy ends"
		x.c.abort()
		return false
	}

	// Nothing of the body has been read for this attempt.
	j := exchange.Judge(exchange.EndingOfDial(err), &exchange.Progress{Replayable: true})
	x.attempt.End(j.Outcome)
	x.query.Tried = append(x.query.Tried, e)

	x.redial.Failed(e, err)
	if rule := x.plan.Retry(); rule != nil && j.Reason == exchange.ReasonConnectFailed {
		x.redial.Retry(rule, x.deadlines.whole()) // Without it, only other backends are tried.
	}

	x.lastFailure = failures[j.Reason]
	if passed(x.deadlines.earliest()) {
		x.lastFailure = timedOut
	}

	if passed(x.deadlines.whole()) {
		x.giveUp()
		return false
	}
	return true
}

// handleResponseError handles a missing or invalid response. It reports whether to
// retry, and whether the cause was a stale pooled connection. If retry is
// false, it has ended the request.
func (x *transfer) handleResponseError(
	e *balance.Endpoint, u *upstream, err error,
) (retry, stale bool) {
	c := x.c

	// Note how far the attempt got, before closing the connection discards that.
	expired := c.timedOut()
	x.up.awaitIfClosed(err)
	started := (x.resp.buf != nil && x.resp.buf.len() > 0) || x.record.Status != 0
	untouched := u.sent == 0
	blocked := x.uploading() && u.unacknowledged() > 0 // The backend has stopped reading.
	c.arm(time.Time{}, scopeBackend)
	c.setUpstream(nil)
	u.close()
	x.resp.releaseBuffer()

	if c.ctx.Err() != nil {
		x.attempt.End(balance.Neutral)
		x.record.Local = "proxy ends"
		c.abort()
		return false, false
	}

	var ending exchange.Ending
	bad, gone := x.up.clientError()
	leftWhileWaiting := u.clientState != peerOpen && !expired
	leftWhileUploading := gone && bad == nil
	switch {
	case errors.Is(err, errClientGone) || leftWhileWaiting || leftWhileUploading:
		ending = exchange.ClientGone
	case bad != nil:
		x.attempt.End(balance.Neutral)
		x.fail(bad.status, bad.text)
		return false, false
	case expired && !errors.Is(err, errStale):
		ending = x.endingOfTimeout(e, blocked)
	default:
		ending = endingOfError(e, u, err, started, untouched)
	}

	progress := x.progress()
	progress.Uploading = progress.Uploading && !blocked
	progress.Replayable = (progress.Replayable && !started) || ending == exchange.Unsent
	j := exchange.Judge(ending, &progress)
	x.attempt.End(j.Outcome)

	if j.Reason == exchange.ReasonClientGone {
		x.record.Local = "client gone"
		c.abort()
		return false, false
	}
	if x.beginRetry(e, ending, j) {
		return true, j.Retry == exchange.RetryFresh
	}

	x.lastFailure = failures[j.Reason]
	x.giveUp()
	return false, false
}

// endingOfTimeout tells which limit has interrupted the wait for a response.
func (x *transfer) endingOfTimeout(e *balance.Endpoint, blocked bool) exchange.Ending {
	switch {
	case passed(x.deadlines.whole()):
		return exchange.RequestTimedOut
	case exchange.NodeDown(e):
		return exchange.NodeLost
	case x.uploading() && !blocked && !passed(x.deadlines.attempt):
		return exchange.ClientStalled
	}
	return exchange.AttemptTimedOut
}

// endingOfError classifies the error of a backend connection. started means that some
// of the response has arrived, and untouched that nothing was sent.
func endingOfError(
	e *balance.Endpoint, u *upstream, err error, started, untouched bool,
) exchange.Ending {
	switch {
	case errors.Is(err, errStale), u.reused && untouched:
		return exchange.Unsent
	case errors.Is(err, bridge.ErrUnprocessed):
		return exchange.Unprocessed
	case errors.As(err, new(transport.RenegotiationError)):
		e.SetTLSError(err)
		return exchange.NotRenegotiated
	case errors.As(err, new(*protocolError)):
		return exchange.Malformed
	case u.reused && !started:
		return exchange.Stale
	case u.Encrypted() && !started:
		return exchange.CertificateRejected
	}
	return exchange.Lost
}

// maxRefusals limits the retries after an HTTP/2 backend has refused a stream.
const maxRefusals = 5

// beginRetry prepares the retry that a judgment allows, if the limits do too.
func (x *transfer) beginRetry(
	e *balance.Endpoint, ending exchange.Ending, j exchange.Judgment,
) bool {
	switch {
	case j.Retry == exchange.NoRetry:
		return false
	case ending == exchange.Unsent:
		return true
	case ending == exchange.Unprocessed:
		x.refusals++
		return x.refusals <= maxRefusals && x.up.claimBody()
	case j.Retry == exchange.RetryFresh:
		x.retries++
		return x.up.claimBody()
	case passed(x.deadlines.whole()), !x.takeRetry(), !x.up.claimBody():
		return false
	}

	x.lastFailure = failures[j.Reason]
	x.query.Tried = append(x.query.Tried, e)
	return true
}

// judgeResponse judges the backend's status, from its headers or its trailers.
func (x *transfer) judgeResponse(grpc int, committed bool) exchange.Judgment {
	if exchange.IsPlainSuccess(x.resp.status, grpc, x.plan.Retry()) {
		return exchange.Judgment{Outcome: balance.Success}
	}

	progress := x.progress()
	progress.Status = x.resp.status
	progress.GRPC = grpc
	progress.Committed = committed
	return exchange.Judge(exchange.Responded, &progress)
}

// discardForRetry discards a response for the sake of a retry, if the limits allow one.
// Otherwise the caller must forward the response.
func (x *transfer) discardForRetry(e *balance.Endpoint, u *upstream) bool {
	delay, allowed := x.askedPushback()
	if !allowed {
		return false
	}

	// A route's rule may return to the same backend.
	var next *balance.Endpoint
	if x.plan.Retry() == nil {
		next = exchange.NextBackend(x.record.Port, x.query, e)
		if next == nil {
			return false
		}
	}

	if !x.takeRetry() || !x.up.claimBody() {
		return false
	}

	x.c.arm(time.Time{}, scopeBackend)
	x.c.setUpstream(nil)
	u.close()
	x.attempt.End(x.outcome)
	x.resp.releaseBuffer()

	x.query.Tried = append(x.query.Tried, e)
	x.next = next
	x.lastFailure = nil
	x.pushback = delay
	return true
}

// askedPushback is [exchange.Pushback] for the response.
func (x *transfer) askedPushback() (delay time.Duration, allowed bool) {
	if value := x.resp.joined(exchange.PushbackHeader); x.toHTTP2 && value != nil {
		return exchange.Pushback([]string{string(value)}, x.deadlines.whole())
	}
	return 0, true
}

// takeRetry takes a retry from the route's rule, or else from the port's budget.
func (x *transfer) takeRetry() bool {
	if !x.plan.AdmitsRetry() {
		return false
	}
	if rule := x.plan.Retry(); rule != nil {
		return x.redial.Retry(rule, x.deadlines.whole())
	}
	if !x.record.Port.Retry(x.retries + 1) {
		return false
	}
	x.retries++
	return true
}
