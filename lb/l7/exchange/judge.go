package exchange

import (
	"errors"
	"net/http"

	"causeway/lb/l7/internal/balance"
)

// Ending is how an attempt has ended, as an engine has observed it.
type Ending uint8

const (
	// Responded means that the backend has sent its headers or trailers.
	Responded Ending = iota

	// These leave the request without a connection. ConnectExcused is a failure that
	// a network policy may have caused.
	ConnectFailed
	ConnectExcused
	HandshakeFailed
	Overflow

	// Unsent means that a pooled connection was closed before it got the request.
	Unsent
	// Unprocessed means that the backend has refused the stream (RFC 9113, 8.7).
	Unprocessed
	// Stale means that a pooled connection broke without a response. Usually the backend
	// had closed it as idle, but it may have executed the request.
	Stale
	// CertificateRejected means that a new TLS connection broke without a response,
	// which is how a TLS 1.3 server rejects the client's certificate.
	CertificateRejected
	// NotRenegotiated means that the backend's repeated TLS handshake failed.
	NotRenegotiated
	// Lost means that the connection broke otherwise, or that the stream was reset.
	Lost
	Malformed
	NodeLost

	// AttemptTimedOut and RequestTimedOut are limits of the Service or route, and
	// DeadlinePassed is the client's own.
	AttemptTimedOut
	RequestTimedOut
	DeadlinePassed
	ClientStalled
	ClientGone
)

// EndingOfDial classifies the error of getting a connection.
func EndingOfDial(err error) Ending {
	switch {
	case errors.Is(err, ErrOverflow):
		return Overflow
	case errors.Is(err, ErrHandshake):
		return HandshakeFailed
	case balance.OutcomeOf(err) == balance.Neutral:
		return ConnectExcused
	}
	return ConnectFailed
}

// Progress is the state of a request when an attempt ends.
type Progress struct {
	// Status is the backend's, or 0. GRPC is its gRPC status, or -1.
	Status, GRPC int
	// Sent means that the backend has accepted a connection for the request, Uploading
	// that it may be waiting for the client's body, and Committed that the client has
	// begun to get this attempt's response.
	Sent, Uploading, Committed bool
	// Owed means that a timeout has cut off the wait for the rest of a body of declared length.
	Owed bool

	// Replayable means that the whole body so far can be sent again.
	Idempotent, Replayable bool
	// MayResend means that the request has retries left, whatever the budget.
	MayResend bool
	// Pinned means that the client is logged in at this backend only.
	Pinned bool
	// HasDeadline means that the client has set one.
	HasDeadline bool
	// RetryUnavailable means that the call is gRPC, and its Service retries UNAVAILABLE.
	RetryUnavailable bool
	// Rule is the route's, or nil.
	Rule *RetryRule
}

// Retry says whether a request gets another attempt, and what that costs.
type Retry uint8

const (
	NoRetry Retry = iota
	// RetryFree follows an attempt that no backend has executed.
	RetryFree
	// RetryFresh uses a new connection, possibly to the same backend. It counts toward the
	// request's retries if that was Stale, and never toward the budget.
	RetryFresh
	// RetryCharged needs a retry from the route's rule or the budget.
	RetryCharged
)

// Reason is why the proxy itself responds if no further attempt is made. The engines'
// texts for it are in metrics and records.
type Reason uint8

const (
	// NoReason forwards the backend's response.
	NoReason Reason = iota
	ReasonConnectFailed
	ReasonHandshakeFailed
	ReasonOverflow
	ReasonRefused
	ReasonNotRenegotiated
	ReasonLost
	ReasonMalformed
	ReasonNodeLost
	ReasonTimeout
	ReasonClientStalled
	ReasonClientGone
)

// Judgment is what an attempt's ending means.
type Judgment struct {
	Retry Retry
	// Outcome is what counts for the backend and its cluster.
	Outcome balance.Outcome
	Reason  Reason
}

// Judge decides about retry, blame and reason, for every pair of protocols.
func Judge(e Ending, p *Progress) Judgment {
	j := judge(e, p)
	if p.Committed || !p.Replayable {
		j.Retry = NoRetry
	}
	return j
}

func judge(e Ending, p *Progress) Judgment {
	// The backend may have executed the request (RFC 9110, 9.2.2).
	ifSafe := NoRetry
	if p.Idempotent || p.Rule.RepeatsAnyMethod() {
		ifSafe = RetryCharged
	}

	switch e {
	case Responded:
		return judgeResponse(p)
	case ConnectFailed:
		return Judgment{RetryFree, balance.Failure, ReasonConnectFailed}
	case ConnectExcused:
		return Judgment{RetryFree, balance.Neutral, ReasonConnectFailed}
	case HandshakeFailed:
		return Judgment{RetryFree, balance.Neutral, ReasonHandshakeFailed} // It may serve other routes well.
	case Overflow:
		return Judgment{RetryFree, balance.Neutral, ReasonOverflow}
	case Unsent:
		return Judgment{RetryFresh, balance.Neutral, ReasonLost}
	case Unprocessed:
		return Judgment{RetryFree, balance.Neutral, ReasonRefused}
	case Stale:
		if p.Idempotent && p.Replayable && p.MayResend {
			return Judgment{RetryFresh, balance.Neutral, ReasonLost}
		}
		return Judgment{ifSafe, balance.Broken, ReasonLost}
	case CertificateRejected:
		return Judgment{ifSafe, balance.Neutral, ReasonLost}
	case NotRenegotiated:
		return Judgment{ifSafe, balance.Neutral, ReasonNotRenegotiated}
	case Lost, NodeLost:
		return judgeLoss(e, p, ifSafe)
	case Malformed:
		return Judgment{NoRetry, balance.Broken, ReasonMalformed}
	case AttemptTimedOut:
		if !p.Sent {
			ifSafe = RetryCharged
		}
		return Judgment{ifSafe, blameForWaiting(p, balance.Broken), ReasonTimeout}
	case RequestTimedOut:
		return Judgment{NoRetry, blameForWaiting(p, balance.Broken), ReasonTimeout}
	case DeadlinePassed:
		return Judgment{NoRetry, blameForWaiting(p, balance.Abandoned), ReasonTimeout}
	case ClientStalled:
		return Judgment{NoRetry, balance.Neutral, ReasonClientStalled}
	}
	return Judgment{NoRetry, blameForWaiting(p, balance.Abandoned), ReasonClientGone}
}

func judgeLoss(e Ending, p *Progress, retry Retry) Judgment {
	j := Judgment{retry, balance.Broken, ReasonLost}
	if e == NodeLost {
		j.Outcome = balance.Failure
		j.Reason = ReasonNodeLost
	}
	if !p.Sent {
		j.Retry = RetryFree
		j.Outcome = balance.Failure
	}
	return j
}

// blameForWaiting returns blame if the backend is what a request has waited for.
func blameForWaiting(p *Progress, blame balance.Outcome) balance.Outcome {
	switch {
	case !p.Sent, p.Uploading:
		return balance.Neutral // A network policy or a slow client may be the cause.
	case p.Committed && !p.Owed:
		return balance.Abandoned // The balancer tells a stall from a quiet watch.
	}
	return blame
}

// The gRPC statuses with rules of their own.
const grpcDeadlineExceeded, grpcUnavailable = 4, 14

func judgeResponse(p *Progress) Judgment {
	j := Judgment{Outcome: balance.OutcomeOfResponse(p.Status, p.GRPC)}
	if p.GRPC == grpcDeadlineExceeded && p.HasDeadline && p.Status == http.StatusOK {
		// The server knows the deadline too, and may notice it first.
		j.Outcome = blameForWaiting(p, balance.Abandoned)
	}

	var retry bool
	switch {
	case p.Pinned:
	case p.Rule != nil:
		retry = p.Rule.Covers(p.Status)
	case j.Outcome == balance.Unavailable:
		// A handler may return UNAVAILABLE after it has had effects, so that is opt-in.
		retry = p.Idempotent || (p.GRPC == grpcUnavailable && p.RetryUnavailable)
	}
	if retry {
		j.Retry = RetryCharged
	}
	return j
}

// IsPlainSuccess reports whether Judge would find nothing to do about a response. It
// spares most requests the cost of their Progress.
func IsPlainSuccess(status, grpc int, rule *RetryRule) bool {
	return status < http.StatusBadRequest && grpc <= 0 && rule == nil
}

// NextBackend returns the backend for the retry of a response from e, or nil. One on a
// dead or silent node would turn a prompt error into a timeout.
func NextBackend(port *balance.Port, q balance.Query, e *balance.Endpoint) *balance.Endpoint {
	q.Tried = append(q.Tried[:len(q.Tried):len(q.Tried)], e)
	next, err := port.Pick(&q)
	if err != nil || NodeDown(next) || (balance.Path{Endpoint: next, Identity: q.Identity}).Silent() {
		return nil
	}
	return next
}
