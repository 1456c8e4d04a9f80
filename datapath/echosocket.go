package datapath

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// echoSocket sends probes from a node address that need not be assigned to a
// device. It builds the packets itself and writes them to the tunnel device, so
// both IP families take the same path and bypass the kernel's routing,
// fragmentation and path MTU. It receives nothing: the BPF programs consume
// responses before they reach the stack.
type echoSocket struct {
	from   netip.Addr
	port   uint16 // source port
	device int
	file   *os.File
	raw    syscall.RawConn
}

// openEchoSocket opens a packet socket on a device in the calling thread's
// network namespace.
func openEchoSocket(from netip.Addr, device int) (*echoSocket, error) {
	// With protocol 0, the socket receives nothing.
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("opening a packet socket: %w", err)
	}

	// Use a random ephemeral port, which selects among the underlay's ECMP paths.
	s := &echoSocket{
		from: from, port: uint16(32768 + rand.IntN(28232)), device: device,
		file: os.NewFile(uintptr(fd), "echo socket"),
	}
	if s.raw, err = s.file.SyscallConn(); err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

// checkTarget returns an error if the socket cannot probe the address.
func (s *echoSocket) checkTarget(to netip.Addr) error {
	if !to.IsValid() || to.Is4() != s.from.Is4() {
		return fmt.Errorf("it is not an %s address like the source address %s",
			echoFamily(s.from).name, s.from)
	}
	if to == s.from {
		return errors.New("that is this node, which has no tunnel to itself")
	}
	return nil
}

// minSize returns the size in bytes of a request packet without padding.
func (s *echoSocket) minSize() int { return echoFamily(s.from).headers + echoMessageSize }

// send sends a request of size bytes, including the IP header, without blocking.
func (s *echoSocket) send(to netip.Addr, nonce uint64, size int, ends EchoEnds) error {
	packet, err := echoRequest(netip.AddrPortFrom(s.from, s.port), to, nonce, size, ends)
	if err != nil {
		return err
	}
	return s.write(to, packet)
}

// write sends an IP packet without blocking.
func (s *echoSocket) write(to netip.Addr, packet []byte) error {
	at := &unix.SockaddrLinklayer{Protocol: toBE16(echoFamily(to).etherType), Ifindex: s.device}
	var sent error
	err := s.raw.Write(func(fd uintptr) bool {
		sent = unix.Sendto(int(fd), packet, unix.MSG_DONTWAIT, at)
		return true // Do not wait for buffer space: a late probe is useless.
	})
	if errors.Is(sent, unix.ENOBUFS) {
		sent = nil // The device's program or queue dropped and counted it, which is ordinary packet loss.
	}
	return errors.Join(err, sent)
}

func (s *echoSocket) close() error {
	if s == nil {
		return nil
	}
	if err := s.file.Close(); !errors.Is(err, os.ErrClosed) {
		return err
	}
	return nil
}
