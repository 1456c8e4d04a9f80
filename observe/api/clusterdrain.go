package api

import (
	"context"
	"net/http"
	"net/url"
)

// PathClusterDrain is followed by /NAME, the agent's own cluster. POST drains
// the cluster, and DELETE undrains it.
const PathClusterDrain = "/v1/drain/cluster"

// ClusterDrainResult is the result of draining or undraining a cluster.
type ClusterDrainResult struct {
	Cluster string `json:"cluster"`
	Drained bool   `json:"drained"`
	// Changed is false if the cluster was in that state already.
	Changed bool `json:"changed"`
	// Services counts the global services that have ready backends in the cluster.
	// Remaining lists those of them that have a port without a ready backend
	// elsewhere, as NAMESPACE/NAME. A drained cluster keeps serving these.
	Services  int      `json:"services"`
	Remaining []string `json:"remaining,omitempty"`
	// Mirrored lists the others that opt in to mirrored EndpointSlices. Their local
	// pods stay ready in Kubernetes' own slices.
	Mirrored []string `json:"mirrored,omitempty"`
	// UnreachablePeers are not connected, and may learn of the change only later.
	UnreachablePeers []string `json:"unreachablePeers,omitempty"`
}

// DrainCluster moves the new connections of the cluster's global services to
// other clusters, or back if on is false. The cluster must be the agent's own.
func (c *Client) DrainCluster(ctx context.Context, cluster string, on bool) (*ClusterDrainResult, error) {
	method := http.MethodPost
	if !on {
		method = http.MethodDelete
	}
	out := new(ClusterDrainResult)
	return out, c.do(ctx, method, PathClusterDrain+"/"+url.PathEscape(cluster), "", nil, out)
}
