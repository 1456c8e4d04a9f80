// Package declaration defines a declared connection with a peer, which on Kubernetes is
// a Peering resource, and the standing that is reported for it. Package peering has the
// reconciler.
package declaration

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/records"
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
	Path records.PathChoice
	// Scope limits what this cluster shares with the peer.
	Scope scope.Scope
	// ImportOmitted is true if Scope.Import is only a copy of the export.
	ImportOmitted bool
	// Via is the hub through which the peer is reached, in place of any endpoints.
	Via string
	// Relay is as in [records.Peer].
	Relay *bool
	// Labels are assigned to the peer.
	Labels map[string]string
	// PodIPs is empty to leave the addresses of the peer's pods as they are.
	PodIPs addressplan.PodIPs
	// Introduce lets the peer learn of the others that have it, and them of the peer.
	// Introduced is true if this declaration came about that way.
	Introduce, Introduced bool
	// AllowNodeAddressChange is as in [peering.PathOptions].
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
	Path   records.PathChoice
	PeerCA string
}

func NewStanding(reason, format string, args ...any) *Standing {
	return &Standing{Reason: reason, Message: nodelink.Sanitize(fmt.Sprintf(format, args...))}
}

// Check returns why the cluster named self cannot use d, or nil.
func (d Declaration) Check(self string) *Standing {
	if err := errors.Join(d.Unknown, validate.Name("cluster", d.Peer), hostport.CheckOptional(d.APIAddresses()),
		hostport.CheckOptional(d.TransitAddresses()), d.Path.Check(), records.CheckScope(d.Scope)); err != nil {
		return NewStanding(ReasonInvalidSpec, "%s", err)
	}
	if err := records.CheckVia(d.Via, d.Peer, d.Path); err != nil {
		return NewStanding(ReasonInvalidSpec, "%s", err)
	}
	if _, err := clusterlabels.NewClusterLabels(d.Labels); err != nil {
		return NewStanding(ReasonInvalidSpec, "spec.labels: %s", err)
	}
	distinct := len(slices.Compact(slices.Sorted(slices.Values(d.Secret))))
	switch {
	case d.Peer == self:
		return NewStanding(ReasonInvalidSpec, "%s is this cluster: a Peering must have the name of the other cluster",
			self)
	case d.Via == self && self != "":
		return NewStanding(ReasonInvalidSpec, "spec.via is this cluster: a hub sets spec.relay instead")
	case d.Via != "" && len(d.Endpoints)+len(d.TransitEndpoints) > 0:
		return NewStanding(ReasonInvalidSpec, "spec.via cannot be combined with endpoints or transitEndpoints")
	case d.SecretErr != nil:
		return NewStanding(ReasonSecretMissing, "%s", d.SecretErr)
	case len(d.Secret) < MinSecretSize || distinct < 8:
		return NewStanding(ReasonSecretTooWeak,
			"the shared secret must have at least %d random characters: generate one with openssl rand -base64 32",
			MinSecretSize)
	}
	return nil
}

func (d Declaration) APIAddresses() []string { return withPort(d.Endpoints, ports.Peering) }

func (d Declaration) TransitAddresses() []string {
	return withPort(d.TransitEndpoints, transit.DefaultPort)
}

// Passive reports whether the peer must dial this cluster.
func (d Declaration) Passive() bool {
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

// An Origin tells apart the declarations that have had one name.
type Origin struct {
	// UID and Created are empty if there is no such declaration.
	UID     string
	Created time.Time
	// Epoch changes if all declarations are replaced together, as in a restore from
	// a backup. On Kubernetes it is the UID of the CRD. It is empty if unknown.
	Epoch      string
	EpochStart time.Time
}

// Origins is implemented by [Declarations] that set [Declaration.UID].
type Origins interface {
	// Origin uses no cache.
	Origin(ctx context.Context, peer string) (Origin, error)
}
