package api

import (
	"context"
	"encoding/json"
	"time"
)

// PathTrustBundles is the route of [Client.TrustBundles].
const PathTrustBundles = PathWorkloadIdentity + "/bundles"

// FederatedDomain is a SPIFFE trust domain outside the mesh.
type FederatedDomain struct {
	TrustDomain string `json:"trustDomain"`
	// URL is its bundle endpoint, or empty if its bundle is static.
	URL string `json:"url,omitempty"`
	// Roots is empty if pods have no bundle for it.
	Roots []TrustRoot `json:"roots,omitempty"`
	// Refreshed is the time of the last successful poll.
	Refreshed time.Time `json:"refreshed,omitzero"`
	Error     string    `json:"error,omitempty"`
}

// BundleDocument is a trust bundle in the formats that other software reads.
type BundleDocument struct {
	TrustDomain string          `json:"trustDomain"`
	PEM         string          `json:"pem"`
	SPIFFE      json.RawMessage `json:"spiffe,omitempty"`
}

// TrustBundles returns the bundles that the node's pods get, this cluster's first.
func (c *Client) TrustBundles(ctx context.Context) ([]BundleDocument, error) {
	return get[[]BundleDocument](ctx, c, PathTrustBundles)
}
