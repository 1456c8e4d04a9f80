package wire

import "golang.org/x/sys/unix"

func tune(fd uintptr) {
	// Segments fit IPv6's minimum MTU, so that a path MTU black hole is harmless.
	_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG, 1200)
	// Keepalives are not sent while data is unacknowledged.
	_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(UserTimeout.Milliseconds()))
	// Little unsent data stays in the kernel, where probes cannot overtake it.
	_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, 128<<10)
}
