// Package svid issues X.509 SVIDs and JWT-SVIDs, and rotates the workload CA and
// the keys (jwtkeys.go) that sign them.
//
// An [Issuer] runs in each controller replica or, without Kubernetes, in each
// agent. The issuers of a cluster share one [Store], and any of them may advance
// a rotation (rotation.go). Agents use an issuer through [Authority], either
// directly or over the node API (rpc.go).
package svid

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"time"
)

//go:generate sh -c "protoc --plugin=protoc-gen-go=`go tool -n protoc-gen-go` --plugin=protoc-gen-go-grpc=`go tool -n protoc-gen-go-grpc` --go_out=. --go_opt=paths=source_relative --go-grpc_out=. --go-grpc_opt=paths=source_relative svid.proto"

// Authority is an agent's source of SVIDs and of its cluster's trust bundle.
type Authority interface {
	// Sign returns the certificate chain, leaf first, for the key in a DER CSR.
	// The error wraps [ErrDenied] if the pod is not entitled to one.
	Sign(ctx context.Context, pod Pod, csr []byte) ([]*x509.Certificate, error)
	// SignJWT returns a JWT-SVID. The error wraps [ErrDenied] as Sign's does.
	SignJWT(ctx context.Context, pod Pod, audiences []string) (string, error)
	Trust(ctx context.Context) (Trust, error)
}

// ErrDenied marks a request that must not be retried unchanged.
var ErrDenied = errors.New("SVID denied")

// Pod is the subject of an SVID.
type Pod struct {
	Namespace, Name, UID string
	// ServiceAccount is not sent to the controller, which looks it up.
	ServiceAccount string
}

// Trust is the state of a cluster's workload CA.
type Trust struct {
	// Bundle has no roots until the CA has been read.
	Bundle Bundle
	TTL    time.Duration
	// Expires is when the signing CA expires.
	Expires time.Time
	// Rotating is true while a new CA waits to sign. It does so at Switch, which
	// is zero until its root has been published.
	Rotating bool
	Switch   time.Time
	// Federation is nil if the issuer has none.
	Federation *Federation
	// NameDigests has the [NamesDigest] of each of the calling node's pods, by UID,
	// if SVIDs have DNS names.
	NameDigests map[string]uint64
	// OmittedNames has, by UID, one name that a pod's SVID lacks because of the CA's
	// name constraints.
	OmittedNames map[string]string
	// Problem is why no SVID can be issued, if that is so.
	Problem string
	// RenewalProblem is why an upstream CA is not renewing the intermediate.
	RenewalProblem string
	// JWTIssuer is the iss claim of JWT-SVIDs. JWTProblem is a sentence that says
	// why they are not issued, or why OIDC discovery is not served.
	JWTIssuer, JWTProblem string
}

// PollInterval is how often the CA's state is read for a given SVID lifetime.
// Rotation allows several intervals for each step.
func PollInterval(ttl time.Duration) time.Duration {
	return min(max(ttl/10, time.Second), 15*time.Second)
}

// Limits of an SVID's lifetime.
const (
	DefaultTTL = time.Hour
	minTTL     = 10 * time.Second
	maxTTL     = 24 * time.Hour
)

// ParseTTL parses an SVID lifetime. Empty means DefaultTTL.
func ParseTTL(text string) (time.Duration, error) {
	if text == "" {
		return DefaultTTL, nil
	}
	ttl, err := time.ParseDuration(text)
	if err != nil || ttl < minTTL || ttl > maxTTL {
		return 0, fmt.Errorf("%q is not a duration from 10s to 24h", text)
	}
	return ttl, nil
}
