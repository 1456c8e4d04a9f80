package http1

import (
	"errors"
	"net/http"
	"time"

	"causeway/lb/l7/balance"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/translate"
)

// safe reports whether the request may be retried: its body can be replayed,
// and the method is idempotent or the route has a retry rule.
func (x *transfer) safe() bool {
	return x.replayable() && (x.req.idempotent() || x.plan.Retry() != nil)
}

// connectAgainOrAnswer handles a failure to connect. It returns true to try
// another endpoint, and false if it has ended the request instead.
func (x *transfer) connectAgainOrAnswer(e *balance.Endpoint, err error) bool {
	c := x.c
	if c.ctx.Err() != nil {
		e.End(balance.Neutral)
		x.record.Local = "proxy ends"
		c.cutOff()
		return false
	}
	x.failed = connectFailed
	x.redial.Failed(e, err)
	outcome := balance.OutcomeOf(err)
	switch rule := x.plan.Retry(); {
	case errors.Is(err, ErrOverflow):
		x.failed, outcome = overflow, balance.Neutral
	case errors.Is(err, exchange.ErrHandshake):
		x.failed = tlsFailed
	case rule != nil:
		x.redial.Retry(rule, x.deadlines.request) // Without it, only other backends are tried.
	}
	if passed(x.deadlines.attempt) {
		x.failed = tooLate
	}
	e.End(outcome)
	x.query.Tried = append(x.query.Tried, e)
	if passed(x.deadlines.request) {
		x.failed = tooLate
		x.giveUp()
		return false
	}
	return true
}

// askAgainOrAnswer handles a missing or invalid response. It reports whether to
// retry, and whether the cause was a stale pooled connection. If again is
// false, it has ended the request.
func (x *transfer) askAgainOrAnswer(e *balance.Endpoint, u *upstream, err error) (again, stale bool) {
	c := x.c
	late := c.timedOut()
	x.up.awaitIfClosed(err)
	began := x.ans.buf != nil && x.ans.buf.len() > 0 || x.record.Status != 0
	untouched := u.sent == 0
	c.arm(time.Time{}, boundTry)
	c.use(nil)
	u.close()
	x.ans.releaseBuffer()
	if c.ctx.Err() != nil || errors.Is(err, errClientGone) || u.left != present && !late {
		e.End(balance.Neutral)
		x.record.Local = "client gone"
		if c.ctx.Err() != nil {
			x.record.Local = "proxy ends"
		}
		c.cutOff()
		return false, false
	}
	if p, gone := x.up.clientError(); p != nil || gone {
		e.End(balance.Neutral)
		if p != nil {
			x.local(p.status, p.text)
		} else {
			x.record.Local = "client gone"
			c.cutOff()
		}
		return false, false
	}
	if errors.Is(err, errStale) || !late && !began && u.used && (untouched || x.mayResend()) {
		e.End(balance.Neutral)
		return true, true
	}
	if errors.Is(err, translate.ErrUnprocessed) {
		e.End(balance.Neutral)
		if x.refusals++; x.refusals <= maxRefusals && x.up.claimBody() {
			return true, false
		}
		x.local(streamRefused.status, streamRefused.text)
		return false, false
	}
	outcome := x.judge(e, u, err, late, began)
	e.End(outcome)
	// A retry would not help a client that is too slow.
	if !began && x.failed != malformed && x.failed != bodyTooLate && !passed(x.deadlines.request) && x.safe() &&
		x.mayRepeat() && x.up.claimBody() {
		x.query.Tried = append(x.query.Tried, e)
		return true, false
	}
	x.giveUp()
	return false, false
}

// maxRefusals limits the retries after an HTTP/2 backend has refused a stream.
const maxRefusals = 5

// judge sets x.failed for an attempt without a response, and returns the
// backend's outcome.
func (x *transfer) judge(e *balance.Endpoint, u *upstream, err error, late, began bool) balance.Outcome {
	switch {
	case late && x.uploading() && !exchange.NodeDown(e):
		x.failed = bodyTooLate
		if x.plan == nil {
			return balance.Failure
		}
		if passed(x.deadlines.earliest()) {
			x.failed = tooLate
		}
		return balance.Neutral // Clients from outside must not get a backend ejected.
	case late:
		x.failed = tooLate
	case u.Encrypted() && !u.used && !began:
		// That is how a TLS 1.3 server rejects the client's certificate.
		x.failed = closedEarly
		return balance.Neutral
	default:
		x.failed = failureOf(err)
	}
	return balance.Failure
}

// dropForBetter discards a response if a retry may get a better one, and
// reports whether it did. Otherwise the caller must forward the response.
func (x *transfer) dropForBetter(e *balance.Endpoint, u *upstream) bool {
	c, rule := x.c, x.plan.Retry()
	wanted := unavailable(x.ans.status)
	if rule != nil {
		wanted = rule.Covers(x.ans.status)
	}
	// A pinned client is not logged in at any other backend.
	if !wanted || c.client.Pin() != nil || !x.safe() || !x.mayRepeat() {
		return false
	}
	x.query.Tried = append(x.query.Tried, e)
	if rule == nil {
		var err error
		if x.next, err = x.record.Port.Pick(&x.query); err != nil {
			return false // No other backend is left.
		}
	}
	if !x.up.claimBody() {
		return false
	}
	x.failed = nil
	c.arm(time.Time{}, boundTry)
	c.use(nil)
	u.close()
	e.End(x.ans.outcome())
	x.ans.releaseBuffer()
	return true
}

// mayResend takes a retry for a request whose reused connection broke. Usually the
// backend closed it as idle, so the budget is not charged. But the backend may have
// executed the request, so the limit per request applies.
func (x *transfer) mayResend() bool {
	if !x.safe() || !x.req.idempotent() || x.again >= x.record.Port.Route().Options.Retries || !x.up.claimBody() {
		return false
	}
	x.again++
	return true
}

// mayRepeat takes a retry from the route's rule, or else from the port's budget.
func (x *transfer) mayRepeat() bool {
	if rule := x.plan.Retry(); rule != nil {
		return x.redial.Retry(rule, x.deadlines.request)
	}
	if !x.record.Port.Retry(x.again + 1) {
		return false
	}
	x.again++
	return true
}

// outcome classifies a response for outlier detection.
func (h *head) outcome() balance.Outcome {
	if unavailable(h.status) {
		return balance.Failure
	}
	return balance.Success
}

func unavailable(status int) bool {
	return status == http.StatusBadGateway || status == http.StatusServiceUnavailable ||
		status == http.StatusGatewayTimeout
}
