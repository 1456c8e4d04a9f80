package api

import "context"

// PathPeerLabels follows PathPeers and a peer's name. POST takes PeerLabels.
const PathPeerLabels = "/labels"

// PeerLabels are the labels that a cluster assigns to a peer.
type PeerLabels struct {
	Labels map[string]string `json:"labels"`
}

// SetPeerLabels replaces the labels that this cluster assigns to a peer.
func (c *Client) SetPeerLabels(ctx context.Context, peer string, labels map[string]string) error {
	return c.postSlow(ctx, namedPath(PathPeers, peer)+PathPeerLabels, PeerLabels{labels}, &PeerLabels{})
}
