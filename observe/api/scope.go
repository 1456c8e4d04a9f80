package api

import (
	"context"
	"net/http"

	"causeway/internal/scope"
)

// These paths follow PathPeers and a peer's name.
const (
	PathSetScope    = "/scope"   // POST SetScopeRequest
	PathPeerVisible = "/visible" // GET
)

// SetScopeRequest is a request to change a peer's scope.
type SetScopeRequest struct {
	Scope scope.Scope `json:"scope,omitzero"`
	// KeepExport and KeepImport omit that direction. It stays as it is, except that the
	// import may follow the export, as in [scope.Scope.WithExport].
	KeepExport bool `json:"keepExport,omitempty"`
	KeepImport bool `json:"keepImport,omitempty"`
}

// SetScope changes a peer's scope without reconnecting, and returns the new scope.
func (c *Client) SetScope(ctx context.Context, name string, req SetScopeRequest) (now scope.Scope, err error) {
	changed, err := c.ChangeScope(ctx, name, req)
	return changed.Scope, err
}

// ChangedScope is a peer's new scope.
type ChangedScope struct {
	scope.Scope
	// Widened describes what it allows beyond the previous one, if anything.
	Widened string `json:"widened,omitempty"`
}

// ChangeScope is SetScope, and also returns what has widened.
func (c *Client) ChangeScope(ctx context.Context, name string, req SetScopeRequest) (now ChangedScope, err error) {
	err = c.send(ctx, http.MethodPost, namedPath(PathPeers, name)+PathSetScope, req, &now)
	return now, err
}

// PeerVisible lists what a peer can read from this cluster's etcd.
type PeerVisible struct {
	// Local lists the namespaces that an annotation hides from every peer.
	Local      []string `json:"localNamespaces,omitempty"`
	Namespaces []string `json:"namespaces"`
	Services   []string `json:"services"`
	Pods       []string `json:"pods"`
	Policies   []string `json:"policies"`
	// Names lists the host names in global DNS.
	Names      []string `json:"names"`
	Nodes      int      `json:"nodes"`
	Identities int      `json:"identities"`
}

// PeerVisible returns what a peer can read from this cluster's etcd.
func (c *Client) PeerVisible(ctx context.Context, name string) (*PeerVisible, error) {
	return get[*PeerVisible](ctx, c, namedPath(PathPeers, name)+PathPeerVisible)
}
