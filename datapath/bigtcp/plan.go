// Package bigtcp turns BIG TCP on and off for a node: TCP packets above 64 KiB
// inside the kernel, which are segmented only on their way to the wire.
//
// The limit belongs to an interface, not to a route. A pod that has it raised
// sends large packets on every path, and any interface with a lower limit
// segments them in software, which is slower than without BIG TCP.
//
// This package is not a stable API.
package bigtcp

import (
	"fmt"
	"strings"

	"causeway/internal/phrase"
)

// Mode selects when BIG TCP is on.
// Auto needs Linux 7.3, since earlier VXLAN devices take at most 64 KiB, and no WireGuard,
// which segments before it encrypts. Flows count a large packet as one, with all its bytes.
type Mode int

const (
	Off  Mode = iota
	Auto      // if no path gets slower
	On        // if the kernel supports it for pods
)

// Packet size limits, in bytes.
const (
	legacySize = 64 << 10
	// MaxSize is the limit with BIG TCP, unless an interface has a lower one.
	MaxSize = 192 << 10
	// minSize is the lowest limit that is worth using.
	minSize = 96 << 10
)

// Config describes the node.
type Config struct {
	Mode Mode
	// Chained means that another CNI plugin owns the pods' interfaces.
	Chained bool
	// IPv4 and IPv6 are the pods' IP families.
	IPv4, IPv6 bool
	// Tunnel is the index of the VXLAN device.
	Tunnel int
}

// State is the result of the last decision.
type State struct {
	// Size is the pods' limit in bytes, or 0 if BIG TCP is off.
	Size int
	// IPv4 and IPv6 are the families that use it.
	IPv4, IPv6 bool
	// Reason explains why it is off or, in mode On, which paths are slower.
	Reason string
}

// paths is what the kernel and the interfaces support.
type paths struct {
	ipv4, ipv6 bool
	tunnel     int // the VXLAN device's highest possible limit
	uplinks    []uplink
}

// An uplink is an interface of the node that pod traffic may leave by.
type uplink struct {
	name  string
	index int
	limit int    // the highest limit that it may get
	why   string // what sets that limit
}

// decide applies the mode. encrypted describes the node's encrypted tunnels, and
// is empty if there are none.
func decide(cfg Config, p paths, encrypted string) State {
	s := State{Size: MaxSize, IPv4: cfg.IPv4 && p.ipv4, IPv6: cfg.IPv6 && p.ipv6}
	switch {
	case cfg.Mode == Off:
		return State{Reason: "bigTCP is off in the agent configuration"}
	case cfg.Chained:
		return State{Reason: "the primary CNI plugin owns the pods' interfaces in chained mode"}
	case !s.IPv4 && !s.IPv6:
		return State{Reason: "the kernel lacks it: IPv4 needs Linux 6.3, and IPv6 Linux 5.19"}
	}
	var slower []string
	if encrypted != "" {
		slower = append(slower, encrypted+", and WireGuard takes at most 64 KiB")
	}
	if p.tunnel < minSize {
		slower = append(slower, "the kernel's VXLAN takes at most 64 KiB before Linux 7.3")
	}
	for _, u := range p.uplinks {
		if u.limit < minSize {
			slower = append(slower, fmt.Sprintf("interface %s takes at most %d KiB (%s)", u.name, u.limit>>10, u.why))
		} else {
			s.Size = min(s.Size, u.limit>>10<<10)
		}
	}
	const shown = 3
	slower = phrase.Shorten(slower, shown, "%d more interfaces are limited")
	s.Reason = strings.Join(slower, "; ")
	if cfg.Mode == Auto && s.Reason != "" {
		return State{Reason: s.Reason}
	}
	return s
}
