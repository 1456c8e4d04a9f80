// Package records defines the record that a cluster keeps of each peer: its fields, its
// stored form, and the rules that need nothing but the record.
//
// [DecodePeer] validates one record, and [WatchPeers] follows all of them. Package
// peerstore writes them.
package records

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/clusterlabels"
	"causeway/internal/intent"
	"causeway/internal/scope"
)

// State is the connection state in a peer's record.
type State string

const (
	// Joining means that certificates have been exchanged but connectivity is
	// not yet verified in both directions. The peer's services receive no
	// traffic.
	Joining State = "joining"
	// Connected means that a round trip has succeeded in both directions.
	Connected State = "connected"
	// Left means that the peer has disconnected this cluster. The record
	// remains visible to operators until the peer is disconnected locally or
	// reconnected.
	Left State = "left"
)

// Peer is the record of a connected cluster. It is stored in the local etcd,
// where only local agents can read it.
type Peer struct {
	// Cluster is the peer's description at connection time, updated with its
	// latest CIDRs. Its ID is the peer's local ID; see [Peer.RealID].
	Cluster identity.ClusterInfo `json:"cluster"`
	State   State                `json:"state"`
	// IDAlias is fixed for the life of the connection.
	IDAlias identity.IDAlias `json:"idAlias,omitzero"`
	// Since is when the peer entered its current state.
	Since time.Time `json:"since"`
	// StoreEndpoints lists the peer's etcd endpoints, and Endpoints its peering API endpoints
	// (host:port). On the transit path, they are the addresses that its own nodes use.
	StoreEndpoints []string `json:"storeEndpoints"`
	Endpoints      []string `json:"endpoints"`
	// Path is how the clusters reach each other. It is empty for the direct path.
	Path identity.Path `json:"path,omitempty"`
	// StoreNames lists hosts, one of which the certificate of the peer's etcd must
	// cover. It is set on indirect paths, where the dialed address need not be in it.
	StoreNames []string `json:"storeNames,omitempty"`
	// Transit is set if the path is transit, until the peer has left.
	Transit *Transit `json:"transit,omitempty"`
	// Relay is whether this cluster is a hub for the peer. If it is nil, the
	// agents' configuration decides. See [Peer.Relays].
	Relay *bool `json:"relay,omitempty"`
	// Change is set while the path is being changed. Agents apply [Peer.At].
	Change *PathChange `json:"change,omitempty"`
	// Authority is the peer's CA certificate. Cert is the client certificate
	// that it issued to this cluster, and Key is the matching private key. All
	// are PEM-encoded.
	Authority string `json:"authority"`
	Cert      string `json:"cert"`
	Key       string `json:"key"`
	// Previous is the certificate that the last renewal replaced. It is used again if
	// the clocks turn out to have been ahead.
	Previous *PreviousCert `json:"previous,omitempty"`
	// User is the peer's user in the local etcd.
	User string `json:"user"`
	// UserExpires is the expiry time of the latest certificate issued to the
	// peer for User.
	UserExpires time.Time `json:"userExpires"`
	// Isolated is true if either cluster opted out of connecting to the other's
	// peers. Neither then introduces its peers.
	Isolated bool `json:"isolated,omitempty"`
	// Doubted is true if the peer said that it runs 0.6.0, which gains it nothing; see [Peer.Limits06].
	Doubted bool `json:"doubted,omitempty"`
	// Scope is what this cluster exports to the peer and imports from it. The peer's own record
	// has the scope of the other side. Each direction lists up to 256 namespaces, and an absent
	// one means all.
	Scope scope.Scope `json:"scope,omitzero"`
	// Labels are those that this cluster has assigned to the peer.
	Labels clusterlabels.ClusterLabels `json:"labels,omitempty"`
	// Asked is set while the peer is joining. The other directions of Scope are
	// inherited from an earlier connection.
	Asked *intent.Directions `json:"asked,omitempty"`
	// Declared is true if a Peering resource manages the connection. It only selects
	// the advice in messages.
	Declared bool `json:"declared,omitempty"`
	// Aliases covers the peer's CIDRs that cannot be used here as they are. AliasesSum is a
	// checksum showing that an agent allocated them. There are at most 64 aliases, or 320 for a
	// peer that is routed by address.
	Aliases    identity.Aliases `json:"aliases,omitempty"`
	AliasesSum string           `json:"aliasesSum,omitempty"`
	// RealIPs is not in the checksum.
	RealIPs identity.RealIPs `json:"realIPs,omitzero"`

	// Restricted is true if the peer has node credentials. User then only reads:
	// every other call needs a proof that the caller has the peer's CA key.
	Restricted bool `json:"restricted,omitempty"`
	// FirstUser is the connection's original User, if that has been replaced.
	FirstUser string `json:"firstUser,omitempty"`

	// The remaining fields are set only in a cluster with node credentials.

	// Access is the access that the peer grants to Cert.
	Access Access `json:"access,omitempty"`
	// Exposed is when a node that knows Key was revoked. It is cleared once the
	// peer has replaced the certificate and its user.
	Exposed time.Time `json:"exposed,omitzero"`
	// Seal authenticates the record when an agent returns its copy. It is an HMAC-SHA256, keyed
	// from the CA key, of the fields that grant access.
	Seal string `json:"seal,omitempty"`
}

// PreviousCert is a former Cert and Key of a [Peer].
type PreviousCert struct {
	Cert string `json:"cert"`
	Key  string `json:"key"`
}

// Connection identifies the connection to the peer. It changes only when the
// clusters are connected again.
func (p *Peer) Connection() string { return cmp.Or(p.FirstUser, p.User) }

// Name returns the peer's cluster name.
func (p *Peer) Name() string { return p.Cluster.Name }

// ErrLeft means that a peer has disconnected this cluster.
var ErrLeft = errors.New("peer left")

// MaxPeers is the maximum number of peers, limited by the range of cluster IDs.
const MaxPeers = 255

// JoiningTTL is how long a peer may stay Joining before its record may be
// replaced.
const JoiningTTL = 2 * time.Minute

// Replaceable reports whether a new connection may replace a record without a
// disconnect.
func Replaceable(p Peer, now time.Time) bool {
	if p.State == Left || (p.State == Joining && now.Sub(p.Since) > JoiningTTL) || now.After(p.UserExpires) {
		return true
	}
	cert, err := pki.ParseCert([]byte(p.Cert))
	return err != nil || now.After(cert.NotAfter)
}

// Introduces reports whether the peer takes part in introductions. A scope rules
// them out, because they would reveal other peers and connect them without one.
func (p *Peer) Introduces() bool { return p.State == Connected && !p.Isolated && !p.Scope.Limited() }

// MayIntroduce reports whether this cluster may tell two of its peers about each other.
func MayIntroduce(a, b Peer) bool {
	return a.Name() != b.Name() && a.Introduces() && b.Introduces()
}

// Relays reports whether this cluster is a hub for the peer. byDefault applies to
// a record without a decision.
func (p *Peer) Relays(byDefault bool) bool {
	switch {
	case p.State != Connected || p.Hub() != "":
		return false
	case p.Relay != nil:
		return *p.Relay
	}
	return byDefault
}

func RelayText(allow *bool) string {
	if allow == nil {
		return "default"
	}
	return fmt.Sprint(*allow)
}

// AfterLeave returns the record of a peer that has ended the connection.
func (p Peer) AfterLeave(now time.Time) Peer {
	p.State = Left
	p.Since = now
	p.Transit = nil
	p.Change = nil
	return p
}

// Within returns what both the record and the intent allow. A node applies this,
// because either may be stale. ok is false if the connection has ended.
func (p Peer) Within(i intent.Intent) (_ Peer, ok bool) {
	link := i.Link.Value
	if link.Rejects(p.Connection()) && (p.State != Left || link.State != intent.Ended) {
		return p, false
	}
	p.Scope = p.Scope.Intersect(i.Scope())
	if i.Relay.Version != 0 {
		p.Relay = intent.StricterRelay(p.Relay, i.Relay.Value)
	}
	p.Labels = i.Labels.Value.Of(p.Connection())
	return p, true
}

// Access is the access that a peer grants to this cluster's certificate, which
// every node has. A record with any value but AccessRead has yet to be restricted.
type Access string

// AccessRead means that the certificate can only read.
const AccessRead Access = "read"

// ClearExposed does nothing if another node was revoked after since.
func (p *Peer) ClearExposed(since time.Time) {
	if p.Exposed.Equal(since) {
		p.Exposed = time.Time{}
	}
}
