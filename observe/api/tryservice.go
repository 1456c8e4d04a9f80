package api

import (
	"context"
	"net/http"
	"net/netip"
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
	// backend did not.
	Node  string `json:"node,omitempty"`
	Cause string `json:"cause,omitempty"`
	// Code is [CodeRefused], one of the CodeNode constants, or empty.
	Code string `json:"code,omitempty"`
	// MTU is the size of the largest packets that this node sends to the backend's
	// node, and PathMTU the largest that arrives, in bytes. MTU is 0 if that was
	// not measured.
	MTU     int `json:"mtu,omitempty"`
	PathMTU int `json:"pathMTU,omitempty"`
}

// TryBackends is like TryService, but tests the service's backends that have one of
// the IPs.
func (c *Client) TryBackends(ctx context.Context, name lb.Name, ips []netip.Addr) ([]Try, error) {
	query := url.Values{}
	for _, ip := range ips {
		query.Add("backend", ip.String())
	}
	var tries []Try
	err := c.do(ctx, http.MethodPost,
		objectPath(PathServices, name.Namespace, name.Name)+"/try?"+query.Encode(), "", nil, &tries)
	return tries, err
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
