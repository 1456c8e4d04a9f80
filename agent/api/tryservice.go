package api

import (
	"context"
	"net/http"
	"net/url"

	"causeway/lb"
)

// Try is the result of a test connection from the node to a backend. The
// connection is closed immediately.
type Try struct {
	Cluster string  `json:"cluster,omitempty"` // the backend's cluster
	Address string  `json:"address"`           // IP and port
	Took    float64 `json:"tookMs"`
	Error   string  `json:"error,omitempty"`
	// Node is the backend's node. Cause says whether that node responds, if the
	// backend did not. Earlier releases omit both.
	Node  string `json:"node,omitempty"`
	Cause string `json:"cause,omitempty"`
}

// TryServiceFrom tests connections from a pod on the node ("NAMESPACE/NAME") to
// each address and TCP port of a service.
func (c *Client) TryServiceFrom(ctx context.Context, name lb.Name, pod string) ([]Try, error) {
	var tries []Try
	err := c.do(ctx, http.MethodPost,
		objectPath(PathServices, name.Namespace, name.Name)+"/try?"+url.Values{"from": {pod}}.Encode(), "", nil, &tries)
	return tries, err
}

// TryService tests connections from the node to one active backend per cluster
// and TCP port of a service.
func (c *Client) TryService(ctx context.Context, name lb.Name) ([]Try, error) {
	var tries []Try
	err := c.do(ctx, http.MethodPost, objectPath(PathServices, name.Namespace, name.Name)+"/try", "", nil, &tries)
	return tries, err
}
