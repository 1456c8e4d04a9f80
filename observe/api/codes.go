package api

import (
	"causeway/internal/problem"
	"causeway/lb"
)

// Codes identify the messages that programs act on. Unlike a message, a code stays the
// same across releases. Those of a [Problem] are in package problem.
const (
	// CodeNoReply marks a [Path] on which no probed node responds.
	CodeNoReply = "no-reply"

	// CodeEtcdUnreadable marks the control [Plane] of a peer whose etcd this node cannot
	// read, and the inbound [Path] of a peer that reports the same of this cluster's.
	CodeEtcdUnreadable = "etcd-unreadable"

	// CodeEmptyPool marks the gossip [Plane] of a peer that has no node in the mesh pool.
	CodeEmptyPool = "empty-pool"

	// CodeRefused marks a [Try] that was answered with a reset. The others say what is
	// known about the node of a backend that did not respond.
	CodeRefused         = "refused"
	CodeNodeIsLocal     = "node-is-local"
	CodeNodeResponds    = "node-responds"
	CodeNodeUnreachable = "node-unreachable"
)

// DropsForwarded reports whether the problem is a FORWARD policy that drops the pods'
// packets of one IP family.
func (p Problem) DropsForwarded(ipv6 bool) bool {
	if ipv6 {
		return p.Code == problem.CodeForwardDropIPv6
	}
	return p.Code == problem.CodeForwardDropIPv4
}

// Silent reports whether no probed node responds on the path.
func (p Path) Silent() bool { return p.Code == CodeNoReply }

// Refused reports whether the connection was answered with a reset.
func (t Try) Refused() bool { return t.Code == CodeRefused }

// NodeUnreachable reports whether the backend's node is known to be unreachable.
func (t Try) NodeUnreachable() bool { return t.Code == CodeNodeUnreachable }

// NodeResponds reports whether packets are known to reach the backend's node.
func (t Try) NodeResponds() bool {
	return t.Error == "" || t.Code == CodeRefused || t.Code == CodeNodeResponds || t.Code == CodeNodeIsLocal
}

// Diverted reports whether a lack of backends keeps traffic from where it should go.
func (s *Serving) Diverted() bool {
	return s.Code == lb.CodeFailover || s.Code == lb.CodeSpillover || s.Code == lb.CodeFailOpen
}
