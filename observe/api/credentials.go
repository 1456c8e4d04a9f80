package api

import (
	"context"
	"encoding/json"
	"net/http"
	"net/netip"
	"time"
)

// Paths for per-node credentials. The CA holder serves them; an agent rejects them.
const (
	PathCredentials = "/v1/credentials"
	PathRevocations = "/v1/credentials/revoked" // POST …/NODE: revoke; DELETE …/NODE: readmit
	PathJoinTokens  = "/v1/credentials/tokens"  // POST JoinTokenRequest; DELETE …/NAME: revoke
)

// Modes of a cluster's credentials.
const (
	// CredentialsShared means that all nodes have one etcd user and can read the
	// CA key.
	CredentialsShared = "shared"
	// CredentialsMigrating means that nodes are getting their own credentials,
	// while the shared ones still work.
	CredentialsMigrating = "migrating"
	// CredentialsPerNode means that only the nodes' own credentials work.
	CredentialsPerNode = "per-node"
)

// OwnCredentials describes a node's etcd client certificate.
type OwnCredentials struct {
	// Mode is the cluster's. It is empty until the node has read it from etcd.
	Mode    string    `json:"mode,omitempty"`
	User    string    `json:"user,omitempty"`
	Expires time.Time `json:"expires,omitzero"`
}

// Credentials lists the credentials of a cluster's nodes.
type Credentials struct {
	Cluster string           `json:"cluster"`
	Mode    string           `json:"mode"`
	Nodes   []NodeCredential `json:"nodes"`
	// GroupTokens lists the reusable join tokens that have not expired.
	GroupTokens []GroupToken `json:"groupTokens,omitempty"`
}

// GroupToken describes a reusable join token.
type GroupToken struct {
	Name    string    `json:"name"`
	Expires time.Time `json:"expires"`
	// RemoveAfterSeconds is how long one of its members may be down.
	RemoveAfterSeconds int `json:"removeAfterSeconds"`
}

// States of a NodeCredential.
const (
	CredentialValid   = "valid"
	CredentialExpired = "expired"
	CredentialRevoked = "revoked"
	// CredentialShared is the state of a node that has not migrated yet.
	CredentialShared = "shared"
)

// NodeCredential is the state of one node's credential.
type NodeCredential struct {
	Node  string `json:"node"`
	State string `json:"state"`
	User  string `json:"user,omitempty"`
	// Addresses and PodCIDRs are those that the node may publish.
	Addresses []netip.Addr   `json:"addresses,omitempty"`
	PodCIDRs  []netip.Prefix `json:"podCIDRs,omitempty"`
	Expires   time.Time      `json:"expires,omitzero"`
	Revoked   time.Time      `json:"revoked,omitzero"`
	// GroupToken names the reusable token with which the node has joined, if any.
	GroupToken string `json:"groupToken,omitempty"`
	// Pending names the step of a revocation that is still being retried.
	Pending string `json:"pending,omitempty"`
	// Steps describes the replacement of shared secrets, in the response to RevokeNode.
	Steps []string `json:"steps,omitempty"`
}

// JoinTokenRequest asks for a token with which one machine joins the cluster.
type JoinTokenRequest struct {
	Node string `json:"node"`
	// TTLSeconds is the token's lifetime. The default is one hour.
	TTLSeconds int `json:"ttlSeconds,omitempty"`
	// Namespaces limits the node to SVIDs of these namespaces. Empty means all.
	Namespaces []string `json:"namespaces,omitempty"`
	// Reusable asks for a group token, with which any number of machines join under their own
	// names. Node is then the token's name, and the default lifetime 30 days.
	Reusable bool `json:"reusable,omitempty"`
	// RemoveAfterSeconds is how long a group token's member may be down before it is removed.
	// The default is five minutes.
	RemoveAfterSeconds int `json:"removeAfterSeconds,omitempty"`
}

// JoinToken is the response to a JoinTokenRequest.
type JoinToken struct {
	Node    string    `json:"node"`
	Token   string    `json:"token"`
	Expires time.Time `json:"expires"`
}

// Credentials lists the nodes' credentials.
func (c *Client) Credentials(ctx context.Context) (out *Credentials, err error) {
	err = c.do(ctx, http.MethodGet, PathCredentials, "", nil, &out)
	return out, err
}

// RevokeNode cuts a node off from all clusters.
func (c *Client) RevokeNode(ctx context.Context, name string) (out NodeCredential, err error) {
	err = c.postSlow(ctx, namedPath(PathRevocations, name), nil, &out)
	return out, err
}

// ReadmitNode lets a revoked node get new credentials.
func (c *Client) ReadmitNode(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodDelete, namedPath(PathRevocations, name), "", nil, nil)
}

// CreateJoinToken returns a token for a machine without Kubernetes.
func (c *Client) CreateJoinToken(ctx context.Context, r JoinTokenRequest) (out JoinToken, err error) {
	body, err := json.Marshal(r)
	if err == nil {
		err = c.do(ctx, http.MethodPost, PathJoinTokens, "application/json", body, &out)
	}
	return out, err
}

// RevokeJoinToken invalidates the group token or the unused join token of a name.
func (c *Client) RevokeJoinToken(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodDelete, namedPath(PathJoinTokens, name), "", nil, nil)
}
