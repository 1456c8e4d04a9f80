// Package outcome has the one rule for what counts as a failure, which the proxy's metrics and the flows share.
package outcome

import "slices"

// Failure is the way in which a connection, request or DNS query failed. The
// zero value means that it did not.
//
// This file is the only definition of failure. Graphs, metrics, spans, filters
// and diagnosis all use it.
type Failure string

// Kinds of failure.
const (
	// FailureRefused is a TCP SYN that the destination answered with a reset.
	FailureRefused Failure = "refused"
	// FailureUnanswered is a TCP SYN or a DNS query that got no reply.
	FailureUnanswered Failure = "unanswered"
	// FailureDenied is a denial by a network policy, a list of source ranges, a rate
	// or connection limit, or for the lack of a valid client certificate.
	FailureDenied Failure = "denied"
	// FailureNoBackend means that the Service had no usable backend.
	FailureNoBackend Failure = "no-backend"
	// FailureReset is an established connection that its destination reset before
	// either end had closed it, or a request that a proxy aborted without a response.
	FailureReset Failure = "reset"
	// FailureTruncated is a response that began and could not be completed, or that
	// stalled until its client left.
	FailureTruncated Failure = "truncated"
	// FailureAbandoned is a request whose client left before an overdue response began.
	// Leaving is also how streams and long polls end, so the proxy tells these apart: it
	// records a quiet one with the status 499.
	FailureAbandoned Failure = "abandoned"
	// FailureHTTP is a response with a 5xx status.
	FailureHTTP Failure = "5xx"
	// FailureGRPC is a gRPC status that reports a fault of the server.
	FailureGRPC Failure = "grpc-error"
	// FailureDropped is a drop for another reason, which is the record's Reason.
	FailureDropped Failure = "dropped"
	// FailureUnresolved is NXDOMAIN for the name of a Service that the mesh has.
	FailureUnresolved Failure = "unresolved"

	// AnyFailure matches every kind in a [Filter].
	AnyFailure Failure = "any"
)

// Matches reports whether f is a failure that one of a filter's values selects.
func (f Failure) Matches(values ...Failure) bool {
	return f != "" && (slices.Contains(values, f) || slices.Contains(values, AnyFailure))
}

// DeniedAtBackend stands in for a proxy's reason if the response has come from the proxy
// of the backend's network policy.
const DeniedAtBackend = "denied by the backend's policy"

// RequestFailure classifies a request by its HTTP status (0 without a response),
// its gRPC status (-1 without one), and the reason if the proxy itself responded
// or aborted. A client's error, such as 404 or NOT_FOUND, is no failure.
func RequestFailure(status, grpc int, local string) Failure {
	switch local {
	case "denied by policy", "source not allowed", "access control needs HTTP", "client certificate required",
		"client certificate rejected", "rate limited", "too many connections", "too many concurrent requests", DeniedAtBackend:
		return FailureDenied
	case "no backend":
		return FailureNoBackend
	case "client gone", "client broke the protocol":
		if status == 0 {
			return FailureAbandoned
		}
		grpc = -1
		local = "" // The client has not seen that status.
	}
	switch {
	case status == 0:
		return FailureReset
	case IsGRPCServerError(grpc):
		return FailureGRPC
	case status >= 500:
		return FailureHTTP
	case local != "" && grpc < 0 && abortsResponse(status, local):
		return FailureTruncated
	}
	return ""
}

// abortsResponse reports whether the proxy's reason ended a backend's response,
// and is not that of its own response, such as a redirect.
func abortsResponse(status int, local string) bool {
	switch local {
	case "body timeout":
		return status != 408
	case "backend closed early", "backend reset", "backend refused", "backend's node lost", "connection lost",
		"malformed answer", "bad answer", "response headers too large", "timeout", "quiet for too long",
		"overflow", "proxy ends", "backend stalled":
		return true
	}
	return false
}

// IsGRPCServerError reports whether OpenTelemetry's conventions count a gRPC
// status as a server's error: UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL,
// UNAVAILABLE and DATA_LOSS.
func IsGRPCServerError(code int) bool {
	return code == 2 || code == 4 || (code >= 12 && code <= 15)
}
