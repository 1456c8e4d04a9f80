// Package balance chooses the backend of each request: by the algorithm, the clusters' order and weights, and who is well.
//
// It is told the desired state ([Table.Apply]) and what became of requests ([Endpoint.End]); it has no I/O. Choosing takes no lock: each change makes
// the port's plan anew, which says what part of the requests each endpoint gets.
//
// Clusters stand on levels (shares.go): with an affinity or a failover order the preferred ones come first, and the next level gets what those before it cannot take,
// which begins when less than 72 % of a level's endpoints are well, and ends when they are again. With weights all stand side by side, and a cluster that cannot take
// its part leaves it to the others. An endpoint is well if gossip has not quarantined its node, the active check does not say otherwise, and it is
// not ejected for failing again and again (eject.go). If none is well anywhere, all get requests.
package balance

import (
	"errors"

	"causeway/policy"
)

// ErrNoBackend: the port has none at all, or all were tried.
var ErrNoBackend = errors.New("no backend")

// Query is what a choice depends on besides the port. Its zero value is good.
type Query struct {
	// Hash of what the route has hashed, if Hashed. Without it a hashing port chooses at random.
	Hash   uint64
	Hashed bool
	// Tried are the endpoints that this request was sent to in vain; others are preferred, and with none left it is ErrNoBackend.
	Tried []*Endpoint
	// Guard says which of them may get the Request; nil: all.
	Guard   Guard
	Request policy.Request
	// Only is the one server of a connection to an Unbalanced port.
	Only *Endpoint
}

// Outcome of a try, for passive ejection.
type Outcome uint8

const (
	// Neutral says nothing of the backend: the client went away, or the try was cut off by the proxy itself.
	Neutral Outcome = iota
	// Success: it answered, whatever (also with 4xx).
	Success
	// Failure: it could not be connected to, closed early, broke the protocol, timed out, or answered 502, 503, 504 or gRPC's UNAVAILABLE.
	Failure
)

// Health of an endpoint, for display and for the active health checks.
type Health struct {
	// Quarantined by gossip: its node is not reachable.
	Quarantined bool `json:"quarantined,omitempty"`
	// Unhealthy says the active health check; Reason why.
	Unhealthy bool   `json:"unhealthy,omitempty"`
	Reason    string `json:"reason,omitempty"`
	// Ejected by outlier detection.
	Ejected bool `json:"ejected,omitempty"`
	// Ejections counts how often.
	Ejections uint64 `json:"ejections,omitempty"`
}
