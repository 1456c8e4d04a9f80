package etcd

import (
	"net"
	"syscall"
)

// segmentSize is the TCP MSS of connections between clusters, in bytes. With all
// headers, a segment fits into IPv6's minimum MTU of 1280 bytes (RFC 8200).
const segmentSize = 1200

// NewDialer returns a dialer for other clusters' servers. It clamps the TCP MSS
// in both directions, so that connections survive path MTU black holes, which
// are common on tunneled paths.
func NewDialer() *net.Dialer {
	return &net.Dialer{Control: func(_, _ string, raw syscall.RawConn) error {
		// Best effort: the connection also works without the clamp.
		return raw.Control(func(fd uintptr) { clampSegments(fd) })
	}}
}
