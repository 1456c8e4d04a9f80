// Package relay moves WireGuard datagrams and control streams between clusters
// through transit nodes, without decrypting either.
//
//	WireGuard ─ edge ─session─ hub ─link─ hub ─session─ edge ─ WireGuard
//	└─ any node ───┘     └─ transit nodes ─┘      └─── any node ─┘
//
// [RunUnprivileged] is a node's transit process. It has an edge for kernel
// WireGuard and, on a transit node, a hub. [NewBind] gives userspace WireGuard its
// own edge. Sessions and links are both paths, and are probed in the same way.
//
// The type hub is a transit node. A hub in the user's sense is a cluster that relays
// between two of its peers: see spoke.go and detour.go.
package relay
