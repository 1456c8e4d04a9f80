//go:build linux

// Package tcpreset decides whether a TCP socket is stuck on a dead peer, and
// aborts it. The agent applies it to pods' sockets, and the proxy to its own.
package tcpreset

import (
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Stalled reports whether a socket still depends on its peer, and has received
// nothing for the given time. A peer that responds is not dead, whatever the
// failure detector says.
func Stalled(info *unix.TCPInfo, silence time.Duration) bool {
	silent := time.Duration(min(info.Last_ack_recv, info.Last_data_recv))*time.Millisecond >= silence
	switch info.State {
	case unix.BPF_TCP_SYN_SENT:
		return info.Retransmits > 0
	case unix.BPF_TCP_ESTABLISHED, unix.BPF_TCP_FIN_WAIT1, unix.BPF_TCP_FIN_WAIT2:
		return silent
	case unix.BPF_TCP_CLOSE_WAIT:
		// The peer has sent everything, which the application may still be reading.
		return silent && (info.Unacked > 0 || info.Notsent_bytes > 0)
	}
	return false
}

// Abort resets a connection without closing the descriptor. Pending and later
// reads and writes fail, the first with ECONNRESET. It needs no privilege and no
// kernel option: connect(2) dissolves a connection if the family is AF_UNSPEC.
func Abort(fd int) error {
	nobody := unix.RawSockaddr{Family: unix.AF_UNSPEC}
	if _, _, errno := unix.Syscall(unix.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&nobody)), unsafe.Sizeof(nobody)); errno != 0 {
		return os.NewSyscallError("connect", errno)
	}
	return nil
}
