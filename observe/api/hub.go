package api

import (
	"context"
	"net/http"
)

// PathRelay follows PathPeers and a peer's name. POST RelayRequest.
const PathRelay = "/relay"

// RelayRequest decides whether this cluster is a hub for a peer.
type RelayRequest struct {
	Allow bool `json:"allow"`
}

// SetRelay lets a peer reach the other allowed peers through this cluster, or stops that.
func (c *Client) SetRelay(ctx context.Context, name string, req RelayRequest) error {
	return c.send(ctx, http.MethodPost, namedPath(PathPeers, name)+PathRelay, req, new(struct{}))
}
