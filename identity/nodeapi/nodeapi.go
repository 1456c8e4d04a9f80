// Package nodeapi is the transport between agents and the controller: gRPC over
// TLS 1.3, with each call authenticated as one node.
//
// On Kubernetes, neither side relies on etcd's CA, whose key nodes with shared
// credentials can read. An agent sends a ServiceAccount token that is bound to
// its pod. A controller replica generates a TLS key in memory and lists the key's
// hash and its address in a [Directory] that nodes can read but not write.
//
// Without Kubernetes, "clustermesh kvstore --node-credentials" is the server, and
// both sides present certificates from etcd's CA.
//
// Features register gRPC services on a [Server] and call them through a [Client].
package nodeapi

import (
	"context"
	"errors"

	"causeway/internal/ports"
)

const (
	// Port is the controller's TCP port.
	Port = ports.NodeAPI
	// Audience is the audience of the agents' tokens. The API server rejects
	// such a token as a credential, so the controller cannot act as an agent.
	Audience = "causeway-controller"
	// DirectoryName names the ConfigMap that lists the replicas.
	DirectoryName = "causeway-node-api"
)

// Message size limits, in bytes.
const (
	maxRequest  = 64 << 10
	maxResponse = 4 << 20
)

const authorizationHeader, bearer = "authorization", "Bearer "

// ProcessUID, followed by a service account, takes the place of a pod's UID in
// requests for a host process. Only clusters without Kubernetes accept it.
const ProcessUID = "process:"

// ErrDenied marks a definite rejection, as opposed to a failure to find out.
var ErrDenied = errors.New("denied")

// An Authenticator returns the node that a token belongs to. Its error wraps
// [ErrDenied] for a bad token, and never contains the token.
type Authenticator func(ctx context.Context, token string) (node string, err error)

type nodeKey struct{}

// Node returns the authenticated caller of a handler, or "" outside a [Server].
func Node(ctx context.Context) string {
	node, _ := ctx.Value(nodeKey{}).(string)
	return node
}
