package policy

import (
	"net/netip"
	"time"

	"causeway/identity"
)

// Sighting is a connection of a pod as its node's kernel knows it.
type Sighting struct {
	Direction                 Direction
	Pod, Peer                 netip.Addr
	PodIdentity, PeerIdentity identity.Number
	Protocol                  Protocol
	Port                      uint16
	// Began is when it did, in seconds since the node started; 0: now.
	Began uint32
}

// Denial is how a connection was denied; 0: not at all. The numbers are the kernel's too.
type Denial uint8

const (
	Dropped Denial = iota + 1
	// WouldDrop is of a policy that is audited.
	WouldDrop
	// Refused is something that was said on it.
	Refused
	WouldRefuse
)

// Audited tells whether it was only counted.
func (d Denial) Audited() bool { return d == WouldDrop || d == WouldRefuse }

// Seen says how often there were such connections, or packets of them.
type Seen struct {
	Sighting
	Denial Denial
	Count  uint64
	Last   time.Time
}

// Standing is what a kernel judges a connection by.
type Standing struct {
	// Set is the pod's, and Audited the same with the audited policies, if there are some.
	Set, Audited ID
	// Peers that the other end is.
	Peers         []ID
	Authenticated bool
}

// Where the proxy takes connections that policies lead through it, and the SO_PRIORITY of
// those by which it passes them on: see datapath/bpf/lib/detours.h.
const (
	DetourPort = 7965
	OnwardTag  = 0xca000004
)
