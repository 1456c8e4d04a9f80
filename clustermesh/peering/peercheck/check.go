// Package peercheck names the connectivity checks between two clusters, and defines
// their result.
package peercheck

import (
	"cmp"
	"errors"
	"strings"
	"syscall"
	"time"

	"causeway/internal/endpointcheck"
)

// Outcome is the result of a check.
type Outcome string

const (
	OK      Outcome = "ok"
	Failed  Outcome = "failed"
	Skipped Outcome = "skipped" // an earlier check failed, or the check does not apply
)

// Check is one connectivity check between two clusters.
type Check struct {
	// Name identifies the check. It is one of the Check… constants.
	Name string `json:"name"`
	// From and To are the source and destination clusters.
	From string `json:"from"`
	To   string `json:"to"`
	// Target is the probed endpoint, such as "172.29.2.2:2379/tcp".
	Target  string  `json:"target,omitempty"`
	Outcome Outcome `json:"outcome"`
	// Detail is a short result, such as "TLS 1.3, valid until …", or the error.
	// For a failed check, Cause gives the likely reason and the fix.
	Detail string        `json:"detail,omitempty"`
	Cause  string        `json:"cause,omitempty"`
	Took   time.Duration `json:"took"`
	// Code classifies a failure, as [CodeOf] does. It is not sent to peers.
	Code string `json:"code,omitempty"`
}

// Check names, in dependency order.
const (
	// CheckTransitPort is a guest's access to the transit port, and CheckTransit
	// the links between connected clusters.
	CheckTransitPort = "transit port"
	CheckTransit     = "transit link"
	// CheckPath and CheckTransitUDP run only during a path change.
	CheckPath       = "new path"
	CheckTransitUDP = "transit UDP"

	CheckName      = "name resolution"
	CheckTCP       = "TCP"
	CheckTLS       = "TLS and chain"
	CheckClock     = "clock"
	CheckAPI       = "peering API"
	CheckStore     = "etcd read"
	CheckGossipTCP = "gossip TCP"
	CheckGossipUDP = "gossip UDP"
	CheckTunnel    = "tunnel UDP"
	CheckWireGuard = "WireGuard UDP" // replaces the tunnel check if the clusters encrypt
	CheckMTU       = "path MTU"
	CheckPods      = "pod to pod"
)

// CheckHub is a stream through a hub to a cluster that is not connected yet.
const CheckHub = "hub"

// Values of Check.Code.
const (
	checkNoResponse = "no-response"
	checkRefused    = "refused"
)

// CodeOf returns the Code of a [Check] that failed with err: "no-response",
// "refused" or "".
func CodeOf(err error) string {
	switch {
	case errors.Is(err, endpointcheck.ErrNoResponse):
		return checkNoResponse
	case errors.Is(err, syscall.ECONNREFUSED):
		return checkRefused
	}
	return ""
}

// TimedOut reports whether the check's target did not respond.
func (c Check) TimedOut() bool { return cmp.Or(c.Code, codeOfDetail(c.Detail)) == checkNoResponse }

// Refused reports whether the check's target refused the connection.
func (c Check) Refused() bool { return cmp.Or(c.Code, codeOfDetail(c.Detail)) == checkRefused }

// codeOfDetail classifies a check without a code: a peer's, or one whose error gRPC or
// etcd's client has flattened to text.
func codeOfDetail(detail string) string {
	switch {
	case strings.HasPrefix(detail, endpointcheck.ErrNoResponse.Error()):
		return checkNoResponse
	case strings.Contains(detail, "refused"):
		return checkRefused
	}
	return ""
}

// Discard ignores a check, for callers that need only the overall result.
func Discard(Check) {}
