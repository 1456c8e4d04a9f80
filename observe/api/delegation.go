package api

import (
	"context"
	"time"
)

// PathDNSDelegation checks the zones' delegation, and returns a list of
// [DNSDelegation].
const PathDNSDelegation = PathGlobalDNS + "/delegation"

// States of a [DNSDelegation].
const (
	// DelegationOK means that the parent lists every cluster's server and no other,
	// and that all of them respond.
	DelegationOK = "ok"
	// DelegationImpaired means that the zone may resolve, but something is wrong.
	DelegationImpaired = "impaired"
	// DelegationBroken means that the parent leads to none of the clusters.
	DelegationBroken = "broken"
	// DelegationUnknown means that the parent could not be queried.
	DelegationUnknown = "unknown"
)

// DNSDelegation is the result of checking a zone's NS records at its parent.
type DNSDelegation struct {
	Zone  string `json:"zone"`
	State string `json:"state"`
	// Parent is the parent zone, and ParentServer its server that responded.
	Parent       string `json:"parent,omitempty"`
	ParentServer string `json:"parentServer,omitempty"`
	// Findings has the observations behind any state but DelegationOK.
	Findings []string  `json:"findings,omitempty"`
	Checked  time.Time `json:"checked"`
}

// DNSDelegations checks the delegation of each zone.
func (c *Client) DNSDelegations(ctx context.Context) ([]DNSDelegation, error) {
	return get[[]DNSDelegation](ctx, c, PathDNSDelegation)
}
