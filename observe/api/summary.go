package api

import (
	"context"
	"fmt"
	"net/url"
	"strings"
)

// PathServiceSummary returns a ServiceSummary: GET [?detail=NAMESPACE/NAME][&others=true].
const PathServiceSummary = PathServices + "/summary"

// ServiceSummary lists the global services with backend counts in place of
// backends. It is small enough to poll.
type ServiceSummary struct {
	Global []GlobalService `json:"global"`
	// Detail is the one service that was requested in full, if it exists.
	Detail *Service `json:"detail,omitempty"`
	// Others has the NAMESPACE/NAME of each service that is not global, if that was requested.
	Others []string `json:"others,omitzero"`
}

// GlobalService is one entry of a ServiceSummary.
type GlobalService struct {
	Name     string                  `json:"service"`
	Clusters map[string]BackendCount `json:"clusters"`
	// Problem is the most important problem and its fix, if there is one.
	Problem string `json:"problem,omitempty"`
	// FailedFrontend is set if Problem is the error with which that frontend was not applied.
	FailedFrontend string `json:"failedFrontend,omitempty"`
	// Import and Mismatch are those of the [Service].
	Import   string    `json:"import,omitempty"`
	Mismatch *Mismatch `json:"mismatch,omitempty"`
	// Serving is where the node sends the service's new connections.
	Serving *Serving `json:"serving,omitempty"`
}

// Serving lists the clusters that get a node's new connections to a service.
type Serving struct {
	Clusters []string `json:"clusters"`
	// Shares has each one's fraction of the traffic.
	Shares map[string]float64 `json:"shares,omitempty"`
	// Reason is a short phrase, such as "local affinity".
	Reason string `json:"reason"`
	// Code is [lb.CodeFailover], [lb.CodeSpillover], [lb.CodeFailOpen], [CodeUnknown]
	// or empty.
	Code string `json:"code,omitempty"`
	// Failing lists the clusters that fail most of the requests from the node's proxy.
	Failing []string `json:"failing,omitempty"`
}

// CodeUnknown means that the node's proxy has not responded, so that the shares are only those
// that it would use if no request failed.
const CodeUnknown = "unknown"

// Percent returns a cluster's share, such as "14%", or "" if it is unknown.
func (s *Serving) Percent(cluster string) string {
	switch share := s.Shares[cluster]; {
	case share == 0:
		return ""
	case share < 0.01:
		return "<1%"
	default:
		return fmt.Sprintf("%.0f%%", 100*share)
	}
}

// String returns the shares, followed by the reason in parentheses.
func (s *Serving) String() string {
	if len(s.Clusters) == 0 {
		return s.Reason
	}
	parts := make([]string, len(s.Clusters))
	for i, cluster := range s.Clusters {
		parts[i] = strings.TrimSpace(s.Percent(cluster) + " " + cluster)
	}
	return strings.Join(parts, ", ") + " (" + s.Reason + ")"
}

// BackendCount counts a service's backends in one cluster.
type BackendCount struct {
	Serving int `json:"serving"`
	All     int `json:"all"`
}

// ServiceSummary summarizes the global services. If detail is a NAMESPACE/NAME,
// that service is included in full.
func (c *Client) ServiceSummary(ctx context.Context, detail string) (*ServiceSummary, error) {
	query := url.Values{}
	if detail != "" {
		query.Set("detail", detail)
	}
	return get[*ServiceSummary](ctx, c, c.scoped(PathServiceSummary, query))
}
