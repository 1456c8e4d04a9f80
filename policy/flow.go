package policy

import (
	"net/netip"
	"time"

	"causeway/identity"
	"causeway/internal/ports"
)

// Flow is a pod's connection as recorded by the datapath.
type Flow struct {
	Direction                 Direction
	Pod, Peer                 netip.Addr
	PodIdentity, PeerIdentity identity.Number
	Protocol                  Protocol
	Port                      uint16
	// Began is the start time in seconds since boot; 0 means now.
	Began uint32
	// Source has the datapath's flags about a client's address, for looking up the
	// connection's Standing. See SOURCE_FLAGS in datapath/bpf/lib/policy_rules.h.
	Source uint32
	// Masqueraded is set for a client at a node port or host port that has an identity,
	// and Claimed if that is not proven. See End.External.
	Masqueraded, Claimed bool
}

// Denial is the way in which a connection was denied, or 0 if it was allowed.
// The BPF programs use the same values.
type Denial uint8

const (
	Dropped Denial = iota + 1
	// WouldDrop is a drop by a policy in audit mode.
	WouldDrop
	// Refused is a denial by the proxy.
	Refused
	WouldRefuse
)

// Audited reports whether the denial was counted but not enforced.
func (d Denial) Audited() bool { return d == WouldDrop || d == WouldRefuse }

// Seen is a Flow with its count of connections or packets.
type Seen struct {
	Flow
	Denial Denial
	Count  uint64
	Last   time.Time
}

// Standing is the datapath state that determines a connection's verdict.
type Standing struct {
	// Set is the pod's enforced rule set. Audited also includes the policies in
	// audit mode, if there are any.
	Set, Audited ID
	// Peers lists the peers that the other end matches.
	Peers         []ID
	Authenticated bool
	// Masqueraded means that the other end is also an external client, which matches the
	// peers in External. Claimed is as in End.
	Masqueraded, Claimed bool
	External             []ID
}

// The proxy's port for connections redirected by policy, and the SO_PRIORITY of
// its upstream connections. See datapath/bpf/lib/proxy_redirect.h.
const (
	DetourPort = ports.PolicyProxy
	OnwardTag  = 0xca000004
)
