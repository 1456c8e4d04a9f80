package api

import (
	"net/http"
	"strings"
)

// PathDryRun follows PathServices, PathPolicies or PathGatewayObjects in a POST or DELETE of
// manifests that is to change nothing. It is a path, because an agent that does not know a
// parameter would ignore it.
const PathDryRun = "/dry-run"

// NotFound is the action of an object that the dry run of a DELETE does not find. The DELETE
// itself would fail.
const NotFound = "not found"

// DryRun returns a client whose requests with manifests only report what they would do. It shares
// c's connections.
func (c *Client) DryRun() *Client {
	dry := *c
	dry.dryRun = PathDryRun
	return &dry
}

// HandleChange registers a route that takes manifests, and its dry run.
func HandleChange(mux *http.ServeMux, pattern string, handler http.HandlerFunc) {
	mux.Handle(pattern, handler)
	mux.Handle(pattern+PathDryRun, handler)
}

// IsDryRun reports whether a request to a route of [HandleChange] is for its dry run.
func IsDryRun(r *http.Request) bool { return strings.HasSuffix(r.Pattern, PathDryRun) }
