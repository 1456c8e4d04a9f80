package api

import "net/url"

// PathAtNode, followed by /NODE and another route, reads that route from another
// agent of a cluster without Kubernetes.
const PathAtNode = "/v1/at"

// AtNode returns a read-only client for another node of a cluster without
// Kubernetes. c's agent relays its requests.
func (c *Client) AtNode(node string) *Client {
	at := *c
	at.prefix = PathAtNode + "/" + url.PathEscape(node)
	return &at
}
