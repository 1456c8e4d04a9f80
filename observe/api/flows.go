package api

import (
	"context"
	"net/http"
	"time"

	"causeway/identity"
)

// Flow aggregates the traffic from one source to one destination. A node counts
// the traffic that its pods receive, and the traffic that it sends to
// destinations other than its cluster's pods.
type Flow struct {
	From FlowEnd `json:"from"`
	To   FlowEnd `json:"to"`
	// Protocol is TCP or UDP. Port is the destination port.
	Protocol string `json:"protocol"`
	Port     uint16 `json:"port"`
	// Count is the number of TCP connections or UDP packets since the node first
	// saw this source and destination.
	Count uint64    `json:"count"`
	Last  time.Time `json:"last"`
}

// FlowEnd is a flow's source or destination: all pods with one identity, or a
// non-pod entity.
type FlowEnd struct {
	Identity identity.Number `json:"identity"`
	// Cluster and Labels are empty if no pod has the identity any longer.
	Cluster string          `json:"cluster,omitempty"`
	Labels  identity.Labels `json:"labels,omitempty"`
}

// Flows returns the node's flows.
func (c *Client) Flows(ctx context.Context) ([]Flow, error) { return get[[]Flow](ctx, c, PathFlows) }

// ForgetNode removes a decommissioned node of the local cluster from the whole
// mesh.
func (c *Client) ForgetNode(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodDelete, namedPath(PathNodes, name), "", nil, nil)
}
