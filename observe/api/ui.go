package api

import "net/http"

// UIRoutes returns the routes that agents serve to the shared UI, as patterns of
// [http.ServeMux]. None of them changes anything or sends traffic.
func UIRoutes() []string {
	return []string{
		"GET " + PathStatus,
		"GET " + PathServiceSummary,
		"GET " + PathHistory,
		"GET " + PathPolicies,
		"GET " + PathPolicyRules,
		"POST " + PathPolicyExplain,
		"GET " + PathGateways,
		"POST " + PathObserve,
		"GET " + PathObserveGraph,
		"GET " + PathObserveNodes,
	}
}

// WrapTransport passes the client's requests through the result of wrap, which
// should have a method CloseIdleConnections. Call it before the first request.
func (c *Client) WrapTransport(wrap func(http.RoundTripper) http.RoundTripper) {
	c.http.Transport, c.slowHTTP.Transport = wrap(c.http.Transport), wrap(c.slowHTTP.Transport)
}
