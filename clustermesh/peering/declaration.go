package peering

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/identity"
	"causeway/internal/clusterlabels"
	"causeway/internal/ports"
	"causeway/internal/scope"
	"causeway/internal/validate"
	"causeway/tunnel/transit"
)

// A Declaration asks for a connection with one peer. On Kubernetes it is a
// Peering resource and its Secret.
type Declaration struct {
	Peer string
	// Endpoints lists the peer's API as HOST or HOST:PORT.
	Endpoints []string
	// TransitEndpoints lists the peer's transit port likewise. Without either list,
	// the peer must dial this cluster.
	TransitEndpoints []string
	// Path forces a path. A connected peer changes to it.
	Path PathChoice
	// Scope limits what this cluster shares with the peer.
	Scope scope.Scope
	// ImportOmitted is true if Scope.Import is only a copy of the export.
	ImportOmitted bool
	// Via is the hub through which the peer is reached, in place of any endpoints.
	Via string
	// Relay is as in [Peer].
	Relay *bool
	// Labels are assigned to the peer.
	Labels map[string]string
	// PodIPs is empty to leave the addresses of the peer's pods as they are.
	PodIPs PodIPs
	// Introduce lets the peer learn of the others that have it, and them of the peer.
	// Introduced is true if this declaration came about that way.
	Introduce, Introduced bool
	// AllowNodeAddressChange is as in [PathOptions].
	AllowNodeAddressChange bool
	// Unreachable is true if the last attempt to contact the peer failed.
	Unreachable bool
	// Secret is the same in both clusters. SecretErr explains why it is
	// missing.
	Secret    []byte
	SecretErr error
	// Unknown is set if the declaration has unknown fields. It then makes no
	// connection, and only narrows the scope of an existing one.
	Unknown error
	// ReplaceCA is the fingerprint of a pinned CA that a rebuilt peer may replace.
	ReplaceCA string
	// UID changes if the declaration is deleted and created again. See [Origins].
	UID string
	// Version changes whenever the declaration is edited or created again.
	Version string
	// Problem is the last reported failure to join the peer. It is sent to the
	// peer.
	Problem string
}

// Declarations is the source of a cluster's declarations.
type Declarations interface {
	// Lookup may use a cache. Unauthenticated requests call it.
	Lookup(ctx context.Context, peer string) (d Declaration, found bool)
	// Deleted reports whether a declaration is certainly gone. It uses no cache.
	Deleted(ctx context.Context, peer string) bool
}

// MinSecretSize is the minimum length of a shared secret, in bytes. Any server
// at a peer's address receives a proof, and can test guesses against it
// offline.
const MinSecretSize = 32

// Reasons of a [Standing].
const (
	ReasonConnected         = "Connected"
	ReasonConnecting        = "Connecting"
	ReasonDegraded          = "Degraded"
	ReasonPending           = "Pending"
	ReasonInvalidSpec       = "InvalidSpec"
	ReasonSecretMissing     = "SecretMissing"
	ReasonSecretTooWeak     = "SecretTooWeak"
	ReasonSecretMismatch    = "SecretMismatch"
	ReasonSharedCredentials = "SharedCredentials"
	ReasonWaitingForPeer    = "WaitingForPeer"
	ReasonPeerUnreachable   = "PeerUnreachable"
	ReasonPeerDisconnected  = "PeerDisconnected"
	ReasonPeerTooOld        = "PeerTooOld"
	ReasonPeerCAChanged     = "PeerCAChanged"
	ReasonCARejected        = "CARejected"
	ReasonConflict          = "Conflict"
	ReasonConnectFailed     = "ConnectFailed"
	ReasonPathChangeFailed  = "PathChangeFailed"
	ReasonScopeNotApplied   = "ScopeNotApplied"
	ReasonPodIPsNotApplied  = "PodIPsNotApplied"
)

// Standing is the state of a declared connection.
type Standing struct {
	// Reason is ReasonConnected only while the connection works. Otherwise
	// Message gives the fix.
	Reason, Message string
	// PeerID is 0 unless the clusters are connected, even if degraded.
	PeerID identity.ClusterID
	// Path and PeerCA, the fingerprint of the pinned CA, are set with PeerID.
	Path   PathChoice
	PeerCA string
}

func standing(reason, format string, args ...any) *Standing {
	return &Standing{Reason: reason, Message: nodelink.Sanitize(fmt.Sprintf(format, args...))}
}

// Check returns why the cluster named self cannot use d, or nil.
func (d Declaration) Check(self string) *Standing {
	if err := errors.Join(d.Unknown, validate.Name("cluster", d.Peer), checkOptionalEndpoints(d.endpoints()),
		checkOptionalEndpoints(d.transit()), d.Path.Check(), checkScope(d.Scope)); err != nil {
		return standing(ReasonInvalidSpec, "%s", err)
	}
	if err := checkVia(d.Via, d.Peer, d.Path); err != nil {
		return standing(ReasonInvalidSpec, "%s", err)
	}
	if _, err := clusterlabels.NewClusterLabels(d.Labels); err != nil {
		return standing(ReasonInvalidSpec, "spec.labels: %s", err)
	}
	distinct := len(slices.Compact(slices.Sorted(slices.Values(d.Secret))))
	switch {
	case d.Peer == self:
		return standing(ReasonInvalidSpec, "%s is this cluster: a Peering must have the name of the other cluster",
			self)
	case d.Via == self && self != "":
		return standing(ReasonInvalidSpec, "spec.via is this cluster: a hub sets spec.relay instead")
	case d.Via != "" && len(d.Endpoints)+len(d.TransitEndpoints) > 0:
		return standing(ReasonInvalidSpec, "spec.via cannot be combined with endpoints or transitEndpoints")
	case d.SecretErr != nil:
		return standing(ReasonSecretMissing, "%s", d.SecretErr)
	case len(d.Secret) < MinSecretSize || distinct < 8:
		return standing(ReasonSecretTooWeak,
			"the shared secret must have at least %d random characters: generate one with openssl rand -base64 32",
			MinSecretSize)
	}
	return nil
}

func (d Declaration) endpoints() []string { return withPort(d.Endpoints, ports.Peering) }

func (d Declaration) transit() []string { return withPort(d.TransitEndpoints, transit.DefaultPort) }

// passive reports whether the peer must dial this cluster.
func (d Declaration) passive() bool {
	return d.Via == "" && len(d.Endpoints)+len(d.TransitEndpoints) == 0
}

// withPort adds the default port where there is none.
func withPort(endpoints []string, port int) (all []string) {
	for _, e := range endpoints {
		if _, _, err := net.SplitHostPort(e); err != nil {
			e = net.JoinHostPort(strings.Trim(e, "[]"), strconv.Itoa(port))
		}
		all = append(all, e)
	}
	return all
}

// contactFailed explains an error of [Holder.pair]. left is true if the peer has
// ended an earlier connection.
func contactFailed(self, peer string, left bool, err error) *Standing {
	if failure, ok := errors.AsType[*hubError](err); ok {
		return hubContactFailed(self, peer, left, failure)
	}
	switch code := codeOf(err); {
	case errors.Is(err, transit.ErrRejected) && !left:
		return standing(ReasonWaitingForPeer,
			"the transit port of cluster %s rejects this cluster: create the Peering %s there, with the same secret",
			peer, self)
	case (code == codes.NotFound || errors.Is(err, transit.ErrRejected)) && left:
		return standing(ReasonPeerDisconnected, "cluster %s has disconnected this cluster: to reconnect, "+
			"create the Peering %s there; otherwise delete this one", peer, self)
	case code == codes.NotFound:
		return standing(ReasonWaitingForPeer, "cluster %s has no Peering named %s yet: create it there", peer, self)
	case code == codes.FailedPrecondition:
		return standing(ReasonWaitingForPeer, "the Peering %s in cluster %s is not accepted: see its status there",
			self, peer)
	case code == codes.Aborted:
		return standing(ReasonWaitingForPeer, "cluster %s is busy with another connect", peer)
	case code == codes.PermissionDenied || code == codes.ResourceExhausted || errors.Is(err, errWrongProof):
		return standing(ReasonSecretMismatch,
			"cluster %s has a different secret, or the connection is intercepted: use the same secret in both clusters",
			peer)
	case code == codes.Unimplemented:
		return standing(ReasonPeerTooOld, "cluster %s does not support Peering resources: "+
			"migrate it to per-node credentials, or use clustermesh connect", peer)
	}
	return standing(ReasonPeerUnreachable, "check that Causeway runs in cluster %s and that spec.endpoints are "+
		"reachable, or behind NAT set spec.transitEndpoints in one cluster: %s", peer, err)
}
