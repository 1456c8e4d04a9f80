// Package balance chooses the backend of each request by the algorithm, the
// clusters' priorities and weights, and backend health.
//
// Its inputs are the desired state ([Table.Apply]) and request outcomes
// ([Attempt]); it does no I/O. Each change rebuilds the port's immutable
// plan of shares, so choosing a backend normally takes no lock.
//
// lb.Decide divides the requests among the clusters, by their numbers of healthy
// endpoints (shares.go). least_latency also follows response times (fastest.go).
// With any algorithm, requests leave a cluster that fails them (failover.go), unless
// the others are held in reserve (reserve.go).
//
// An endpoint is healthy unless it is quarantined, fails its active check or is
// ejected (eject.go). If none is healthy, those in the best condition take
// their place, under the same priorities and weights. Requests also avoid the places
// that have just stopped answering packets (silence.go).
package balance

import (
	"errors"
	"net/http"
	"time"

	"causeway/lb/l7/internal/balance/internal/results"
	"causeway/policy"
)

// ErrNoBackend means that the port has no backends, or all have been tried.
var ErrNoBackend = errors.New("no backend")

// Query holds the per-request inputs to [Port.Pick]. The zero value is valid.
type Query struct {
	// Hash is the hash of the route's header or cookie, valid if Hashed is set.
	// Without it, a hashing port picks at random.
	Hash   uint64
	Hashed bool
	// Sticky applies Hash whatever the port's algorithm is.
	Sticky bool
	// Tried lists the endpoints on which this request has failed. Pick avoids
	// them, and returns ErrNoBackend if no other is left.
	Tried []*Endpoint
	// Guard restricts the backends that may receive Request. Nil allows all.
	Guard   Guard
	Request policy.Request
	// Only is the fixed destination of a connection to an Unbalanced port. With
	// other ports it is the first choice, such as a session's endpoint.
	Only *Endpoint
	// Identity is the client's, as given to [Endpoint.ConnectAs].
	Identity uint32
	// Pinned means that the client is logged in at Only, so it stays while that fails.
	Pinned bool
	// Caller is from [CallerAt]. What its requests suffer applies to others only if they
	// suffer it too.
	Caller uint64
	// GRPC is set for a gRPC call, and NoDeadline if its client has set none.
	GRPC, NoDeadline bool
	// Arrived is when the request began, or zero for now. [Attempt.Start] updates it for
	// a retry.
	Arrived time.Time

	// probe passes from Pick to [Attempt.Start].
	probe *results.Probe
}

// Outcome is the result of an attempt, used for outlier detection.
type Outcome uint8

const (
	// Neutral means that the client or the proxy canceled the attempt, which
	// implies nothing about the backend.
	Neutral Outcome = iota
	// Success means any other response than those below. [OutcomeOfStatus] includes 4xx.
	Success
	// Failure means a connect error, or any failure that is not due to the request.
	Failure
	// Unavailable means a 502, 503, 504 or gRPC UNAVAILABLE response, and
	// ServerError another 5xx.
	Unavailable
	ServerError
	// Broken means a premature close, a protocol error or a timeout. Unlike a Failure,
	// the request may have caused it.
	Broken
	// Abandoned means that the client stopped waiting for the backend. An [Attempt] decides
	// whether that is a failure.
	Abandoned
	// Rejected means a 4xx response or its gRPC equivalent, and Throttled 429 or
	// RESOURCE_EXHAUSTED.
	Rejected
	Throttled
)

// Failed reports whether o is Failure, Broken or Unavailable.
func (o Outcome) Failed() bool { return o == Failure || o == Broken || o == Unavailable }

// OutcomeOfResponse classifies a response by its status, and its gRPC status or -1.
func OutcomeOfResponse(status, grpc int) Outcome {
	const resourceExhausted = 8
	switch byStatus, byGRPC := OutcomeOfStatus(status), OutcomeOfGRPC(grpc); {
	case byStatus == Unavailable, byGRPC == Unavailable:
		return Unavailable
	case byStatus == ServerError, byGRPC == ServerError:
		return ServerError
	case status == http.StatusTooManyRequests, grpc == resourceExhausted:
		return Throttled
	case status >= http.StatusBadRequest, grpc > 0:
		return Rejected
	}
	return Success
}

// Health is an endpoint's health state, for display and active health checks.
type Health struct {
	// Quarantined is set if gossip finds the endpoint's node unreachable, or the
	// endpoint is terminating; see [lb.Target].
	Quarantined bool `json:"quarantined,omitempty"`
	// Unhealthy is set if the active health check fails. Reason explains why.
	Unhealthy bool   `json:"unhealthy,omitempty"`
	Reason    string `json:"reason,omitempty"`
	// Ejected is set by outlier detection.
	Ejected bool `json:"ejected,omitempty"`
	// Ejections is the total number of ejections.
	Ejections uint64 `json:"ejections,omitempty"`
	// Failing is set if its last requests have all failed or it is silent, whether or not it
	// is ejected.
	Failing bool `json:"failing,omitempty"`
}
