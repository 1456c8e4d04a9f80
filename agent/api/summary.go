package api

import (
	"context"
	"net/url"
)

// PathServiceSummary returns a ServiceSummary: GET [?detail=NAMESPACE/NAME].
const PathServiceSummary = PathServices + "/summary"

// ServiceSummary lists the global services with backend counts in place of
// backends. It is small enough to poll.
type ServiceSummary struct {
	Global []GlobalService `json:"global"`
	// Detail is the one service that was requested in full, if it exists.
	Detail *Service `json:"detail,omitempty"`
}

// GlobalService is one entry of a ServiceSummary.
type GlobalService struct {
	Name     string                  `json:"service"`
	Clusters map[string]BackendCount `json:"clusters"`
	// Problem is the most important problem and its fix, if there is one.
	Problem string `json:"problem,omitempty"`
	// Serving is nil if the agent is too old to report it.
	Serving *Serving `json:"serving,omitempty"`
}

// Serving lists the clusters that get a node's new connections to a service.
type Serving struct {
	Clusters []string `json:"clusters"`
	// Reason is a short phrase, such as "local affinity".
	Reason string `json:"reason"`
}

// BackendCount counts a service's backends in one cluster.
type BackendCount struct {
	Serving int `json:"serving"`
	All     int `json:"all"`
}

// ServiceSummary summarizes the global services. If detail is a NAMESPACE/NAME,
// that service is included in full. Older agents return an *Error with status 404.
func (c *Client) ServiceSummary(ctx context.Context, detail string) (*ServiceSummary, error) {
	path := PathServiceSummary
	if detail != "" {
		path += "?detail=" + url.QueryEscape(detail)
	}
	return get[*ServiceSummary](ctx, c, path)
}
