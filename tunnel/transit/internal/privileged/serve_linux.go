package privileged

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// bufferSize holds the bursts that arrive while the process is not scheduled, in
// bytes.
const bufferSize = 7 << 20

// Serve is the agent's end. It handles the requests of the process in dir until
// that exits or ctx is done. It binds sockets only to the allowed addresses, of
// which one without an IP stands for all IPs.
func Serve(ctx context.Context, dir string, allowed []netip.AddrPort) error {
	conn, err := new(net.Dialer).DialContext(ctx, "unixpacket", Socket(dir))
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	for request, control := make([]byte, 2), make([]byte, unix.CmsgSpace(4)); ; {
		n, controlSize, _, _, err := conn.(*net.UnixConn).ReadMsgUnix(request, control)
		fds := receivedFDs(control[:max(controlSize, 0)])
		failure := error(unix.EINVAL)
		switch {
		case len(fds) != 1:
		case n == len(bbrRequest):
			failure = UseBBR(fds[0])
		case n == len(request):
			failure = handleRequest(fds[0], binary.BigEndian.Uint16(request), allowed)
		}
		for _, fd := range fds {
			_ = unix.Close(fd)
		}
		if err != nil {
			return err
		}
		errno, _ := errors.AsType[unix.Errno](failure)
		if _, err := conn.Write(binary.BigEndian.AppendUint16(nil, uint16(errno))); err != nil {
			return err
		}
	}
}

func receivedFDs(control []byte) (fds []int) {
	messages, _ := unix.ParseSocketControlMessage(control) // The kernel wrote it.
	for _, m := range messages {
		more, _ := unix.ParseUnixRights(&m)
		fds = append(fds, more...)
	}
	return fds
}

// handleRequest returns nil or a unix.Errno.
func handleRequest(fd int, port uint16, allowed []netip.AddrPort) error {
	family, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
	if err != nil {
		return err
	}
	protocol, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PROTOCOL)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(allowed, func(a netip.AddrPort) bool { return a.Port() == port })
	switch {
	case family != unix.AF_INET && family != unix.AF_INET6:
		return unix.EAFNOSUPPORT
	case port == 0 && protocol == unix.IPPROTO_UDP:
		return EnlargeBuffers(fd)
	case port == 0 || i < 0 || (protocol != unix.IPPROTO_UDP && protocol != unix.IPPROTO_TCP):
		return unix.EPERM
	}
	switch ip := allowed[i].Addr(); {
	case family == unix.AF_INET6 && ip.IsValid():
		return unix.Bind(fd, &unix.SockaddrInet6{Port: int(port), Addr: ip.As16()})
	case family == unix.AF_INET6:
		return unix.Bind(fd, &unix.SockaddrInet6{Port: int(port)})
	case ip.Is4():
		return unix.Bind(fd, &unix.SockaddrInet4{Port: int(port), Addr: ip.As4()})
	case !ip.IsValid():
		return unix.Bind(fd, &unix.SockaddrInet4{Port: int(port)})
	}
	return unix.EAFNOSUPPORT
}

// EnlargeBuffers sets the buffers of a UDP socket. Without CAP_NET_ADMIN it makes
// them as large as the sysctls allow, and fails.
func EnlargeBuffers(fd int) (err error) {
	for forced, capped := range map[int]int{unix.SO_RCVBUFFORCE: unix.SO_RCVBUF, unix.SO_SNDBUFFORCE: unix.SO_SNDBUF} {
		if failed := unix.SetsockoptInt(fd, unix.SOL_SOCKET, forced, bufferSize); failed != nil {
			_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, capped, bufferSize)
			err = failed
		}
	}
	return err
}

// UseBBR sets a TCP socket's congestion control. It takes CAP_NET_ADMIN to load
// the module, or if net.ipv4.tcp_allowed_congestion_control lacks BBR.
func UseBBR(fd int) error {
	return unix.SetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION, "bbr")
}
