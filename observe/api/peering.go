package api

import (
	"cmp"
	"encoding/json"
	"net/netip"
	"time"

	"causeway/identity"
	"causeway/internal/scope"
	"causeway/tunnel/transit"
)

// Paths of peering.
const (
	PathTokens       = "/v1/tokens"       // GET; POST TokenRequest; DELETE …/ID
	PathConnect      = "/v1/connect"      // POST ConnectRequest: streams one JSON ConnectEvent per line
	PathPeers        = "/v1/peers"        // GET; DELETE …/NAME?force=true
	PathCerts        = "/v1/certs"        // GET; POST CertsRequest
	PathHubbleCert   = "/v1/certs/hubble" // POST XDSCertificateRequest
	PathXDSCert      = "/v1/certs/xds"    // POST XDSCertificateRequest
	PathTroubleshoot = "/v1/troubleshoot" // POST TroubleshootRequest: streams one JSON TroubleshootEvent per line
	PathBundle       = "/v1/bundle"       // GET: a gzipped tar
)

// StageDone is the stage of the last event of a connect that succeeded.
const StageDone = "done"

// StageRenumber means that the cluster gets a new ID, and its agents restart,
// before it joins.
const StageRenumber = "renumber"

// StageMerge reports the steps of merging two meshes. Once it has occurred, an
// interrupted connect may continue in the background.
const StageMerge = "merge"

// Introductions is a cluster's consent that it and a new peer introduce their other
// peers to each other. Its JSON form is the opposite, "isolated", and is always sent,
// because an agent of 0.6.0 takes a missing field for consent and rejects an unknown one.
type Introductions bool

// MarshalJSON implements json.Marshaler.
func (i Introductions) MarshalJSON() ([]byte, error) { return json.Marshal(!bool(i)) }

// UnmarshalJSON implements json.Unmarshaler. Only false is consent.
func (i *Introductions) UnmarshalJSON(data []byte) error {
	isolated := true
	err := json.Unmarshal(data, &isolated)
	*i = Introductions(!isolated)
	return err
}

// TokenRequest asks for a token.
type TokenRequest struct {
	// TTL is the token's lifetime in seconds. 0 means 15 minutes.
	TTL int64 `json:"ttl,omitempty"`
	// Introduce takes effect if the ConnectRequest has it too.
	Introduce Introductions `json:"isolated"`
	// Via makes the token valid only through this hub.
	Via string `json:"via,omitempty"`
	// Scope is what this cluster exports to the joining cluster and imports from it.
	Scope scope.Scope `json:"scope,omitzero"`
	// Widen lets Scope replace a narrower scope of an earlier connection.
	Widen bool `json:"widen,omitempty"`
}

// Token is a newly created token. Its Text cannot be retrieved again.
type Token struct {
	Text      string    `json:"token"`
	ID        string    `json:"id"`
	Expires   time.Time `json:"expires"`
	Cluster   string    `json:"cluster"`
	Endpoints []string  `json:"endpoints"`
	// Transit lists the cluster's transit addresses. DialOnly is true if there are
	// none.
	Transit  []string `json:"transit,omitempty"`
	DialOnly bool     `json:"dialOnly,omitempty"`
	// Via is the hub through which the token is valid. There are then no addresses.
	Via string `json:"via,omitempty"`
	// Notes says how the earlier scopes of former peers affect the token.
	Notes []string `json:"notes,omitempty"`
}

// TokenInfo is a token's metadata, without its secret text.
type TokenInfo struct {
	ID       string    `json:"id"`
	Created  time.Time `json:"created"`
	Expires  time.Time `json:"expires"`
	Node     string    `json:"node"`  // issuing node
	State    string    `json:"state"` // open, used, expired
	Isolated bool      `json:"isolated,omitempty"`
	For      string    `json:"for,omitempty"` // the only cluster that may use it
	Via      string    `json:"via,omitempty"` // the only hub through which it is valid
	UsedBy   string    `json:"usedBy,omitempty"`
	UsedAt   time.Time `json:"usedAt,omitzero"`
	// Scope is as in TokenRequest.
	Scope scope.Scope `json:"scope,omitzero"`
}

// Check is the result of one connectivity check between two clusters.
type Check struct {
	Name    string  `json:"name"` // such as "TCP", "gossip UDP", "path MTU"
	From    string  `json:"from"` // the cluster that ran the check
	To      string  `json:"to"`
	Target  string  `json:"target,omitempty"` // such as 172.29.2.2:2379/tcp
	Outcome string  `json:"outcome"`          // ok, failed, skipped
	Detail  string  `json:"detail,omitempty"`
	Cause   string  `json:"cause,omitempty"` // on failure, the likely cause and fix
	Took    float64 `json:"tookMs"`
}

// ConnectRequest is a request to join the cluster that issued a token.
type ConnectRequest struct {
	Token string `json:"token"`
	// Introduce takes effect if the token was created with it too.
	Introduce Introductions `json:"isolated"`
	// Scope is what this cluster exports to the other and imports from it.
	Scope scope.Scope `json:"scope,omitzero"`
	// Widen lets Scope replace a narrower scope of an earlier connection.
	Widen bool `json:"widen,omitempty"`
	// Path forces direct, public, transit, transit-udp or transit-tcp.
	Path string `json:"path,omitempty"`
	// Via agrees to connect through this hub, which must be the token's.
	Via string `json:"via,omitempty"`
	// Missing lists peers of the token's cluster, separated by commas. That cluster is
	// connected already, and is only asked to introduce them. The token may have been used.
	Missing string `json:"missing,omitempty"`
}

// ConnectEvent reports the progress of Connect. The last event has StageDone or
// a non-empty Error.
type ConnectEvent struct {
	Stage string  `json:"stage"` // preflight, plan, join, verify, done, undo
	Peer  string  `json:"peer,omitempty"`
	Check *Check  `json:"check,omitempty"`
	Text  string  `json:"text,omitempty"`
	At    float64 `json:"atMs"` // time since the start
	Error string  `json:"error,omitempty"`
	// Notice marks a Text that even a summary should show.
	Notice bool `json:"notice,omitempty"`
	// Path is the path of a new connection, as in ConnectRequest.
	Path string `json:"path,omitempty"`
	// NoPath is set with Error if the clusters cannot reach each other.
	NoPath bool `json:"noPath,omitempty"`
	// Repaired is set with the stage done if an existing connection got new addresses.
	// The token is then unused.
	Repaired bool `json:"repaired,omitempty"`
}

// Path is one direction of the data path to a peer: the packets that one side
// sends and their replies.
type Path struct {
	OK bool `json:"ok"`
	// Known is false if there is no measurement yet, or if the peer that measures
	// this direction could not be queried.
	Known bool `json:"known"`
	// Last is the time since the last probe reply in milliseconds, or -1 if there
	// has been none.
	Last int64 `json:"lastMs"`
	// RTT is the last probe's round-trip time between the two pod networks, in
	// milliseconds.
	RTT float64 `json:"rttMs"`
	// Loss is the percentage of recent probes lost. A single loss counts as 1 in
	// 60.
	Loss float64 `json:"loss"`
	// MTU is the path MTU for pod traffic in bytes, or 0 if not measured.
	MTU int `json:"mtu"`
	// Narrowed is true if packets to the peer are limited to MTU because it is
	// below the pod MTU. This is not an error.
	Narrowed bool `json:"narrowed,omitempty"`
	// Note is an informational message.
	Note      string `json:"note,omitempty"`
	NoteIsNew bool   `json:"noteIsNew,omitempty"`
	// From is the node that measured it, CLUSTER/NODE.
	From    string `json:"from,omitempty"`
	Problem string `json:"problem,omitempty"`
	// Code is [CodeNoReply], [CodeEtcdUnreadable] or empty.
	Code string `json:"code,omitempty"`
}

// Plane is the health of one component of a peer connection.
type Plane struct {
	OK     bool   `json:"ok"`
	Detail string `json:"detail"` // short description of the state or problem
	// Code is [CodeEmptyPool] or empty.
	Code string `json:"code,omitempty"`
}

// Values of Peer.State that programs act on.
const (
	PeerConnected    = "connected"
	PeerNotConnected = "not connected"
	PeerLeft         = "left"
	// PeerUnknown is the state until an agent that has restarted has heard from the peer.
	PeerUnknown = "unknown"
)

// Peer is this node's current view of a peer cluster.
type Peer struct {
	Name string             `json:"name"`
	ID   identity.ClusterID `json:"id"`
	// IDAlias is set if either cluster knows the other by an alias ID. If this one
	// does, ID is that alias.
	IDAlias identity.IDAlias `json:"idAlias,omitzero"`
	// State is "connected", "not connected", "joining", "left" or "unknown". It is
	// "connected" only if all components below are healthy.
	State string `json:"state"`
	// Why lists the reasons the peer is not connected, one sentence each, root
	// cause first.
	Why   []string  `json:"why"`
	Since time.Time `json:"since"` // when the peer joined or left
	// StateSince is when State began, if that is known.
	StateSince time.Time `json:"stateSince,omitzero"`
	// Declared means that a Peering resource manages the connection.
	Declared bool `json:"declared,omitempty"`
	// Scope is what this cluster exports to the peer and imports from it.
	Scope scope.Scope `json:"scope,omitzero"`
	// Labels are those that this cluster has assigned to the peer, and
	// AnnouncedLabels those that the peer gives itself.
	Labels          map[string]string `json:"labels,omitempty"`
	AnnouncedLabels map[string]string `json:"announcedLabels,omitempty"`
	// Visible is set only by "clustermesh peers NAME"; see [Client.PeerVisible].
	Visible *PeerVisible `json:"visible,omitempty"`
	// Drained means that the peer has moved its global services to other clusters.
	Drained bool `json:"drained,omitempty"`
	// Warnings lists security limits of the connection, which still works, and an
	// interrupted path change.
	Warnings []string `json:"warnings,omitempty"`
	// Path is how the clusters' nodes reach each other.
	Path identity.Path `json:"path,omitempty"`
	// Transit is the state of the links, if Path is transit.
	Transit *transit.PeerStatus `json:"transit,omitempty"`
	// Control covers the peer's etcd and the certificates, and Gossip the mesh
	// pool. Out is the path from this node to the peer. In is the reverse path,
	// as reported by the peer.
	Control Plane `json:"control"`
	Gossip  Plane `json:"gossip"`
	Out     Path  `json:"out"`
	In      Path  `json:"in"`
	// SyncLag is the age in milliseconds of the latest update from the peer's
	// etcd, or -1 before the first.
	SyncLag int64 `json:"syncLagMs"`
	// ClockSkew is how far the peer's clock is ahead of this node's, in
	// milliseconds.
	ClockSkew int64 `json:"clockSkewMs"`
	// CertExpires is when this cluster's client certificate for the peer expires.
	// PeerCertExpires is when the peer's certificate for this cluster expires.
	CertExpires     time.Time `json:"certExpires"`
	PeerCertExpires time.Time `json:"peerCertExpires"`
	StoreEndpoints  []string  `json:"storeEndpoints"`
	Endpoints       []string  `json:"endpoints"` // peering API addresses
	Nodes           int       `json:"nodes"`
	Entries         int       `json:"entries"` // entries accepted from the peer
	Quota           int       `json:"quota"`   // maximum number of entries
	Excess          int       `json:"excess"`  // entries ignored for exceeding the quota
	Refused         int       `json:"refused"`
	Version         string    `json:"version"`
	// Aliases holds the aliases for the peer's CIDRs that cannot be used
	// here as they are.
	Aliases identity.Aliases `json:"aliases,omitempty"`
	// RealCIDRs are where its pods' real IPs work although a cluster is routed by
	// address. SpareAliases work too, but Services and DNS do not return them.
	RealCIDRs    []netip.Prefix   `json:"realCIDRs,omitempty"`
	SpareAliases identity.Aliases `json:"spareAliases,omitempty"`
}

// PathText names the path and the transport in use, such as "transit/udp", or
// the hub, as in "hub/east".
func (p *Peer) PathText() string {
	if p.Transit != nil && p.Transit.Hub != "" {
		return "hub/" + p.Transit.Hub
	}
	if p.Transit != nil && p.Transit.Up {
		return string(p.Path) + "/" + p.Transit.Transport
	}
	return string(cmp.Or(p.Path, identity.PathDirect))
}

// DisconnectResult is the result of disconnecting a peer.
type DisconnectResult struct {
	Cluster string  `json:"cluster"`
	Known   bool    `json:"known"` // false if there was no such peer
	Told    bool    `json:"told"`  // the peer was notified
	Reason  string  `json:"reason,omitempty"`
	Took    float64 `json:"tookMs"`
}

// Cert describes a certificate that this node uses.
type Cert struct {
	// Name is "authority" (the CA), "agent" (this node's certificate for the
	// local etcd), "peering" (this node's peering API) or "peer NAME" (this
	// cluster's certificate for a peer's etcd).
	Name        string    `json:"name"`
	User        string    `json:"user"` // common name
	Issuer      string    `json:"issuer"`
	Fingerprint string    `json:"fingerprint"` // SHA-256, in hex
	NotBefore   time.Time `json:"notBefore"`
	NotAfter    time.Time `json:"notAfter"`
	// Renews is the time of automatic renewal. Zero means never.
	Renews time.Time `json:"renews,omitzero"`
	File   string    `json:"file,omitempty"`
	// State is "valid", "expires soon", "expired" or "not valid yet".
	State string `json:"state"`
	// Problem is the renewal error, if any.
	Problem string `json:"problem,omitempty"`
}

// XDSCertificateRequest holds the PEM-encoded PKCS #10 CSR of an xDS or Hubble
// client.
type XDSCertificateRequest struct {
	Request string `json:"request"`
}

// XDSCertificate holds the issued certificate and the CA certificate, both
// PEM-encoded.
type XDSCertificate struct {
	Cert string `json:"cert"`
	CA   string `json:"ca"`
}

// CertsRequest asks to renew certificates now.
type CertsRequest struct {
	// Name is a Cert.Name. Empty selects all renewable certificates.
	Name string `json:"name,omitempty"`
}

// TroubleshootRequest is a request to check peer connections.
type TroubleshootRequest struct {
	Peer string `json:"peer,omitempty"` // all if empty
}

// TroubleshootEvent is a check, or the verdict on a peer.
type TroubleshootEvent struct {
	Peer  string `json:"peer"`
	Check *Check `json:"check,omitempty"`
	// Verdict is set in a peer's last event. It describes the first failure and
	// its likely cause. OK is set if nothing failed.
	Verdict string `json:"verdict,omitempty"`
	OK      bool   `json:"ok,omitempty"`
	// Since is when the failure in Verdict began, if that is known.
	Since time.Time `json:"since,omitzero"`
}
