package http2

import (
	"time"

	"golang.org/x/net/http2/hpack"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
)

// This file tells exchange.Judge how an attempt has ended, and carries out its judgment.

func (s *stream) progress() exchange.Progress {
	options := &s.record.Port.Route().Options

	// A gRPC stream stays open while its client awaits a reply.
	uploading := !s.clientEnd && s.body.sent == len(s.body.buf) && !(s.req.grpc && s.bodyReceived > 0)
	return exchange.Progress{
		GRPC: -1, Sent: !s.unsent(), Uploading: uploading, Committed: s.committed,

		Idempotent: s.req.idempotent(), Replayable: s.body.replayable,
		MayResend: s.attempts < options.Retries,
		Pinned:    s.req.private, HasDeadline: s.req.timeout > 0,
		RetryUnavailable: options.RetryUnavailable, Rule: s.plan().Retry(),
	}
}

// judge returns the judgment on an ending of the current attempt.
func (s *stream) judge(ending exchange.Ending) exchange.Judgment {
	progress := s.progress()
	if ending == exchange.RequestTimedOut || ending == exchange.AttemptTimedOut {
		progress.Owed = s.responseReceived < s.responseLength && s.down.size == 0
	}

	// A backend that has accepted the connection is to blame for not greeting.
	handshaking := s.waiting != nil && s.waiting.handshaking.Load() > 0
	j := exchange.Judge(ending, &progress)
	if handshaking {
		progress.Sent = true
		j.Outcome = exchange.Judge(ending, &progress).Outcome
	}
	return j
}

// conclude ends an attempt that has no usable response.
func (s *stream) conclude(b *batch, ending exchange.Ending) {
	j := s.judge(ending)
	s.retryOrFail(b, ending, j, failures[j.Reason])
}

// retryOrFail retries the request if a judgment and the limits allow it, and
// otherwise fails it.
func (s *stream) retryOrFail(b *batch, ending exchange.Ending, j exchange.Judgment, why *failure) {
	s.lastFailure = why
	if j.Retry == exchange.NoRetry || (j.Retry == exchange.RetryCharged && !s.chargeRetry()) {
		s.outcome = j.Outcome
		s.fail(b, why)
		return
	}

	s.resetUpstream(b, codeCancel)
	s.endAttempt(b, j.Outcome)

	// The connection was at fault, so its backend may be picked again.
	if j.Retry == exchange.RetryFresh {
		s.fresh = true
		s.query.Tried = s.query.Tried[:len(s.query.Tried)-1]
		if ending == exchange.Stale {
			s.attempts++
		}
	}
	s.retry(b, 0)
}

// chargeRetry takes a retry from the route's rule, or else from the port's budget.
func (s *stream) chargeRetry() bool {
	if !s.plan().AdmitsRetry() {
		return false
	}
	if rule := s.plan().Retry(); rule != nil {
		return s.redial.Retry(rule, s.timers.deadline)
	}
	if !s.record.Port.Retry(s.attempts + 1) {
		return false
	}
	s.attempts++
	return true
}

// retry begins the next attempt after delay, or the backoff if that is longer.
func (s *stream) retry(b *batch, delay time.Duration) {
	s.record.Retries++
	delay = max(delay, s.redial.Backoff())
	if delay > 0 {
		s.timers.retryAt = time.Since(s.record.Began) + delay
		s.timers.tryDeadline = time.Time{}
	} else {
		s.dispatch(b)
	}
}

// retryConnect retries a request that got no connection on another backend.
func (s *stream) retryConnect(b *batch, err error) {
	ending := exchange.EndingOfDial(err)
	j := s.judge(ending)
	if rule := s.plan().Retry(); rule != nil && j.Reason == exchange.ReasonConnectFailed {
		s.redial.Retry(rule, s.timers.deadline) // Without it, only other backends are tried.
	}
	s.retryOrFail(b, ending, j, failures[j.Reason])
}

// maxForgivenRefusals is the number of refusals after which a request may still
// return to the same backends. Further refusals reach the client.
const maxForgivenRefusals = 5

// retryUnprocessed retries a request that the backend reports as unprocessed. It
// prefers another backend, but may use the same one, for example on a new
// connection (RFC 9113, 8.7).
func (s *stream) retryUnprocessed(b *batch) {
	s.refusals++
	s.conclude(b, exchange.Unprocessed)
}

// leaveDeadNode moves the request to another backend, if it can.
func (s *stream) leaveDeadNode(b *batch) {
	j := s.judge(exchange.NodeLost)
	if j.Retry == exchange.NoRetry || (j.Retry == exchange.RetryCharged && !s.takeRetry()) {
		return
	}

	j.Retry = exchange.RetryFree // It has been charged.
	s.retryOrFail(b, exchange.NodeLost, j, nodeLost)
}

// judgeResponse judges the backend's status, from its headers or its trailers.
func (s *stream) judgeResponse(status, grpc int) exchange.Judgment {
	if exchange.IsPlainSuccess(status, grpc, s.plan().Retry()) {
		return exchange.Judgment{Outcome: balance.Success}
	}

	progress := s.progress()
	progress.Status = status
	progress.GRPC = grpc
	if progress.Rule == nil && !s.translated && (!s.clientEnd || !s.upEnd) {
		progress.Replayable = false // The client of a stream may be waiting for this response.
	}
	return exchange.Judge(exchange.Responded, &progress)
}

// retryResponse starts another attempt instead of forwarding a response, if the
// server and the limits allow it.
func (s *stream) retryResponse(b *batch, fields []hpack.HeaderField) bool {
	var pushback []string
	for _, f := range fields {
		if f.Name == exchange.PushbackHeader {
			pushback = append(pushback, f.Value)
		}
	}

	delay, retry := exchange.Pushback(pushback, s.timers.deadline)
	if !retry || !s.takeRetry() {
		return false
	}

	s.resetUpstream(b, codeCancel)
	s.endAttempt(b, s.outcome)
	s.lastFailure = refused
	s.retry(b, delay)
	return true
}

// takeRetry charges a retry if the limits allow it. Unless the route has a rule,
// there must be another live backend.
func (s *stream) takeRetry() bool {
	if s.plan().Retry() == nil && exchange.NextBackend(s.record.Port, s.query, s.endpoint) == nil {
		return false
	}
	return s.chargeRetry()
}
