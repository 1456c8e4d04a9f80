// Package svid issues X.509 SVIDs and rotates the workload CA that signs them.
//
// An [Issuer] runs in each controller replica or, without Kubernetes, in each
// agent. The issuers of a cluster share one [Store], and any of them may advance
// a rotation (rotation.go). Agents use an issuer through [Authority], either
// directly or over the node API (rpc.go).
package svid

import (
	"fmt"
	"time"
)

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
