package directdial

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// tag is DIRECT_TAG of datapath/bpf/socket.c.
const tag = 0xca000007

// SkipTranslation is the [net.Dialer.Control] function that tags a socket.
// Without CAP_NET_ADMIN it stays an ordinary one.
func SkipTranslation(_, _ string, conn syscall.RawConn) error {
	return conn.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PRIORITY, tag)
	})
}
