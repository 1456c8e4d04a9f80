// Package relay moves WireGuard datagrams and control streams between clusters
// through transit nodes, without decrypting either.
//
//	WireGuard ─ edge ─session─ hub ─link─ hub ─session─ edge ─ WireGuard
//	└─ any node ───┘     └─ transit nodes ─┘      └─── any node ─┘
//
// [Run] is a node's transit process. It has an edge for kernel WireGuard and, on
// a transit node, a hub. [NewBind] gives userspace WireGuard an edge of its own.
// Sessions and links are both paths, which are probed in the same way.
package relay
