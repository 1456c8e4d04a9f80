package api

import "context"

// These paths follow PathPeers and a peer's name.
const (
	PathAwaitNodes = "/await-nodes" // POST → Followed
	PathForgetPeer = "/forget"      // POST → ForgottenPeer
)

// Followed tells which nodes have applied a peer's scope, hub setting or disconnect.
type Followed struct {
	Nodes int `json:"nodes"`
	// Lagging has the reason for each node that has not.
	Lagging map[string]string `json:"lagging,omitempty"`
}

// AwaitNodes waits up to 10 s for all nodes to apply the latest change of a peer.
func (c *Client) AwaitNodes(ctx context.Context, peer string) (f Followed, err error) {
	err = c.postSlow(ctx, namedPath(PathPeers, peer)+PathAwaitNodes, nil, &f)
	return f, err
}

// ForgottenPeer is the result of [Client.ForgetPeer].
type ForgottenPeer struct {
	// Lifted describes the limits that there were, if any.
	Lifted string `json:"lifted,omitempty"`
}

// ForgetPeer lifts the limits that remain of a disconnected cluster.
func (c *Client) ForgetPeer(ctx context.Context, peer string) (f ForgottenPeer, err error) {
	err = c.postSlow(ctx, namedPath(PathPeers, peer)+PathForgetPeer, nil, &f)
	return f, err
}
