// Package udpbind provides the UDP sockets of userspace WireGuard.
//
// It replaces the default conn.Bind of golang.zx2c4.com/wireguard, which
// allocates twice per received packet, copies packets before sending them, and
// resets 128 message headers per call. Like that one, it uses UDP segmentation
// (GSO) and coalescing (GRO), and replies from the address that a peer sent to.
package udpbind

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
)

// socketBuffer is the size of each socket's send and receive buffer, in bytes.
const socketBuffer = 7 << 20

// Bind is a conn.Bind with one socket per IP family, both on the same port.
type Bind struct {
	mu     sync.Mutex // serializes Open, Close and SetMark
	v4, v6 atomic.Pointer[socket]
}

var _ conn.Bind = (*Bind)(nil)

// New returns a closed Bind.
func New() *Bind { return &Bind{} }

type socket struct {
	conn *net.UDPConn
	raw  syscall.RawConn
	gso  atomic.Bool
}

// Open listens on a port, or on any free one if it is 0.
func (b *Bind) Open(port uint16) ([]conn.ReceiveFunc, uint16, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.v4.Load() != nil || b.v6.Load() != nil {
		return nil, 0, conn.ErrBindAlreadyOpen
	}
	for tries := 0; ; tries++ {
		receivers, actual, err := b.open(port)
		// The port that the kernel chose for IPv4 may be taken for IPv6.
		if port != 0 || !errors.Is(err, unix.EADDRINUSE) || tries == 100 {
			return receivers, actual, err
		}
	}
}

func (b *Bind) open(port uint16) (receivers []conn.ReceiveFunc, _ uint16, _ error) {
	for i, slot := range []*atomic.Pointer[socket]{&b.v4, &b.v6} {
		s, err := listen(i == 1, port)
		if errors.Is(err, unix.EAFNOSUPPORT) {
			continue
		}
		if err != nil {
			return nil, 0, errors.Join(err, b.close())
		}
		slot.Store(s)
		port = s.conn.LocalAddr().(*net.UDPAddr).AddrPort().Port()
		receivers = append(receivers, newReceiver(s).receive)
	}
	if len(receivers) == 0 {
		return nil, 0, unix.EAFNOSUPPORT
	}
	return receivers, port, nil
}

func listen(ipv6 bool, port uint16) (*socket, error) {
	network := "udp4"
	level := unix.IPPROTO_IP
	packetInfo := unix.IP_PKTINFO
	if ipv6 {
		network = "udp6"
		level = unix.IPPROTO_IPV6
		packetInfo = unix.IPV6_RECVPKTINFO
	}
	s := &socket{}
	config := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) error {
		return control(raw, func(fd int) error {
			// These only affect speed. The FORCE options need CAP_NET_ADMIN.
			for _, option := range []int{unix.SO_RCVBUF, unix.SO_SNDBUF, unix.SO_RCVBUFFORCE, unix.SO_SNDBUFFORCE} {
				_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, option, socketBuffer)
			}
			_ = unix.SetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_GRO, 1)
			_, err := unix.GetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_SEGMENT)
			s.gso.Store(err == nil)
			return unix.SetsockoptInt(fd, level, packetInfo, 1)
		})
	}}
	c, err := config.ListenPacket(context.Background(), network, fmt.Sprintf(":%d", port))
	if err != nil {
		return nil, err
	}
	s.conn = c.(*net.UDPConn)
	if s.raw, err = s.conn.SyscallConn(); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return s, nil
}

func control(raw syscall.RawConn, f func(fd int) error) error {
	var failed error
	if err := raw.Control(func(fd uintptr) { failed = f(int(fd)) }); err != nil {
		return err
	}
	return failed
}

// Close closes the sockets. The receive functions then return net.ErrClosed.
func (b *Bind) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.close()
}

func (b *Bind) close() (err error) {
	for _, s := range []*socket{b.v4.Swap(nil), b.v6.Swap(nil)} {
		if s != nil {
			err = errors.Join(err, s.conn.Close())
		}
	}
	return err
}

// SetMark sets the firewall mark of outgoing packets until Close.
func (b *Bind) SetMark(mark uint32) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, s := range []*socket{b.v4.Load(), b.v6.Load()} {
		if s == nil {
			continue
		}
		err := control(s.raw, func(fd int) error {
			return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MARK, int(mark))
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// ParseEndpoint parses "address:port".
func (*Bind) ParseEndpoint(s string) (conn.Endpoint, error) {
	remote, err := netip.ParseAddrPort(s)
	if err != nil {
		return nil, err
	}
	return &endpoint{remote: netip.AddrPortFrom(remote.Addr().Unmap(), remote.Port())}, nil
}

// BatchSize returns the maximum number of packets per call.
func (*Bind) BatchSize() int { return conn.IdealBatchSize }
