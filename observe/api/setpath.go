package api

import (
	"context"
	"iter"
)

// PathSetPath follows PathPeers and a peer's name. POST SetPathRequest: streams one
// JSON ConnectEvent per line.
const PathSetPath = "/path"

// SetPathRequest is a request to change the path to a connected peer.
type SetPathRequest struct {
	// Path is auto, direct, public, transit, transit-udp or transit-tcp.
	Path string `json:"path"`
	// AllowNodeAddressChange permits a move to or from the direct path, which ends
	// the connections that use a node's own address.
	AllowNodeAddressChange bool `json:"allowNodeAddressChange,omitempty"`
}

// SetPath changes the path to a peer in both clusters, and yields progress events. The
// last event has StageDone or a non-empty Error. If ctx is done before the commit, both
// clusters return to the old path.
func (c *Client) SetPath(ctx context.Context, name string, req SetPathRequest) iter.Seq2[ConnectEvent, error] {
	return stream[ConnectEvent](ctx, c, namedPath(PathPeers, name)+PathSetPath, req)
}
