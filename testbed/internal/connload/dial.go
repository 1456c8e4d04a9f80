package connload

import (
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// dial connects within Timeout. A Dialer's own timeout also expires for a socket that has
// long been connected, if the process gets no CPU in time, and so blames the network for a
// busy machine. Here the kernel says whether the handshake has ended.
func dial(address netip.AddrPort) (net.Conn, error) {
	dialer := net.Dialer{KeepAlive: -1}

	// The Dialer's connect() follows, and returns the handshake's result.
	dialer.Control = func(_, _ string, raw syscall.RawConn) error {
		var handshakeErr error
		if err := raw.Control(func(fd uintptr) { handshakeErr = awaitHandshake(int(fd), address) }); err != nil {
			return err
		}
		return handshakeErr
	}
	return dialer.Dial("tcp", address.String())
}

// awaitHandshake starts to connect a non-blocking socket, and waits until it is accepted or refused.
func awaitHandshake(fd int, address netip.AddrPort) error {
	if err := unix.Connect(fd, sockaddr(address)); err != unix.EINPROGRESS {
		return os.NewSyscallError("connect", err)
	}

	deadline := time.Now().Add(Timeout)
	for {
		left := max(time.Until(deadline), 0)
		ready, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}, int(left.Milliseconds()))
		switch {
		case err == unix.EINTR:
		case err != nil:
			return os.NewSyscallError("poll", err)
		case ready == 0:
			return os.ErrDeadlineExceeded
		default:
			return nil
		}
	}
}

func sockaddr(a netip.AddrPort) unix.Sockaddr {
	if a.Addr().Is4() {
		return &unix.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())}
	}
	return &unix.SockaddrInet6{Addr: a.Addr().As16(), Port: int(a.Port())}
}
