package api

import (
	"context"
	"net/http"
	"time"
)

// Routes of workload identity.
const (
	PathWorkloadIdentity = "/v1/workload-identity"
	PathWorkloadCARotate = PathWorkloadIdentity + "/rotate"
)

// WorkloadIdentity describes a node's SVIDs and trust bundles. It has no keys.
type WorkloadIdentity struct {
	TrustDomain string `json:"trustDomain"`
	// CAExpires is when the signing CA expires.
	CAExpires time.Time `json:"caExpires,omitzero"`
	// CARenewalError is why an upstream CA is not renewing the signing CA.
	CARenewalError string `json:"caRenewalError,omitempty"`
	// Rotating is true while a new CA waits to sign. NewCASignsFrom is zero until
	// its root has been published to peers.
	Rotating       bool          `json:"rotating,omitempty"`
	NewCASignsFrom time.Time     `json:"newCASignsFrom,omitzero"`
	Bundles        []TrustBundle `json:"bundles,omitempty"`
	// Federated lists the trust domains outside the mesh.
	Federated []FederatedDomain `json:"federated,omitempty"`
	// SVIDs lists the pods that have asked for one.
	SVIDs []SVID `json:"svids,omitempty"`
	// Issued and Failed count attempts to get an SVID since the agent started.
	Issued uint64 `json:"issued"`
	Failed uint64 `json:"failed"`
	// JWTIssued and JWTFailed count the same for JWT-SVIDs, without cache hits.
	JWTIssued uint64 `json:"jwtIssued,omitempty"`
	JWTFailed uint64 `json:"jwtFailed,omitempty"`
	// JWTIssuer is their iss claim. JWKS has the public keys that verify them, and
	// is empty while the agent cannot confirm those with the signer.
	JWTIssuer string `json:"jwtIssuer,omitempty"`
	JWKS      string `json:"jwks,omitempty"`
	// UnknownCallers and OverLimit count rejected Workload API connections.
	UnknownCallers uint64   `json:"unknownCallers"`
	OverLimit      uint64   `json:"overLimit"`
	Problems       []string `json:"problems,omitempty"`
	// RejectedBundles repeats the problems with peers' trust bundles, by cluster.
	RejectedBundles map[string]string `json:"rejectedBundles,omitempty"`
}

// TrustBundle holds the roots of one cluster's trust domain.
type TrustBundle struct {
	Cluster     string      `json:"cluster"`
	TrustDomain string      `json:"trustDomain"`
	Roots       []TrustRoot `json:"roots"`
}

// TrustRoot is a CA certificate in a bundle.
type TrustRoot struct {
	SHA256  string    `json:"sha256"`
	Expires time.Time `json:"expires"`
}

// SVID is the certificate of one pod. ID is empty if it has none.
type SVID struct {
	Pod     string    `json:"pod"`
	ID      string    `json:"id,omitempty"`
	Expires time.Time `json:"expires,omitzero"`
	// Error is why the last attempt to issue or renew it failed.
	Error string `json:"error,omitempty"`
}

// WorkloadIdentity returns the node's SVIDs and trust bundles.
func (c *Client) WorkloadIdentity(ctx context.Context) (WorkloadIdentity, error) {
	return get[WorkloadIdentity](ctx, c, PathWorkloadIdentity)
}

// RotateWorkloadCA starts a CA rotation in a cluster without Kubernetes.
func (c *Client) RotateWorkloadCA(ctx context.Context) (w WorkloadIdentity, err error) {
	err = c.do(ctx, http.MethodPost, PathWorkloadCARotate, "", nil, &w)
	return w, err
}
