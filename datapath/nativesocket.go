package datapath

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"github.com/cilium/ebpf/ringbuf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// nativeSendBuffer holds one round of probes to a thousand nodes, in bytes.
const nativeSendBuffer = 8 << 20

// NativeSocket exchanges messages about native routing with other nodes. Only Receive
// may run concurrently with its other methods.
type NativeSocket struct {
	// Packets from probeFD skip host policy and NAT, as pods' packets do.
	tunnelFD, probeFD int

	tunnel int
	sides  [2]netip.Addr
	hops   nextHops
	// As in Echo, reader never blocks, and Receive waits for ready.
	reader *ringbuf.Reader
	ready  *os.File
}

// OpenNativeSocket opens the socket of a datapath that has a [Native], in the calling
// thread's network namespace. It discards earlier messages. Open only one at a time.
func OpenNativeSocket(d *Datapath) (*NativeSocket, error) {
	s := &NativeSocket{
		tunnelFD: -1, probeFD: -1,
		tunnel: d.tunnel, sides: [2]netip.Addr{d.podSide, d.podSideOther},
		hops: nextHops{link: d.native.link, self: d.node},
	}
	if err := s.open(&d.native); err != nil {
		s.Close()
		return nil, fmt.Errorf("set up the probes for native routing: %w", err)
	}
	return s, nil
}

func (s *NativeSocket) open(n *Native) (err error) {
	for _, fd := range []*int{&s.tunnelFD, &s.probeFD} {
		if *fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0); err != nil {
			return err
		}
		_ = unix.SetsockoptInt(*fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, nativeSendBuffer) // The default fits a small cluster.
	}

	tag := uint32(answerTag)
	if err := unix.SetsockoptInt(s.probeFD, unix.SOL_SOCKET, unix.SO_PRIORITY, int(int32(tag))); err != nil {
		return err
	}
	if s.hops.handle, err = netlink.NewHandle(unix.NETLINK_ROUTE); err != nil {
		return err
	}
	if s.reader, err = ringbuf.NewReader(n.messages); err != nil {
		return err
	}

	s.reader.SetDeadline(time.Now())
	var stale ringbuf.Record
	for range s.reader.AvailableBytes() / NativeShort {
		if s.reader.ReadInto(&stale) != nil {
			break
		}
	}
	s.ready, err = pollable(n.messages)
	return err
}

// Close releases the socket, after Receive has returned.
func (s *NativeSocket) Close() {
	_ = unix.Close(s.tunnelFD)
	_ = unix.Close(s.probeFD)
	_ = s.ready.Close()
	if s.hops.handle != nil {
		s.hops.handle.Close()
	}
	if s.reader != nil {
		_ = s.reader.Close()
	}
}

// NextHop returns the next hop to the node with an underlay address.
func (s *NativeSocket) NextHop(node netip.Addr) (NextHop, error) { return s.hops.lookup(node) }

// Send sends a message without blocking. The tunnel needs no hop.
func (s *NativeSocket) Send(m NativeMessage, hop NextHop) error {
	family := echoFamily(m.Peer)
	from := s.sides[0]
	if from.Is4() != m.Peer.Is4() {
		from = s.sides[1]
	}

	if !from.IsValid() {
		return fmt.Errorf("this node has no %s pod CIDR", family.name)
	}

	fd := s.tunnelFD
	to := &unix.SockaddrLinklayer{Protocol: toBE16(family.etherType), Ifindex: s.tunnel}
	if m.Carrier != NativeTunnel {
		fd = s.probeFD
		to.Ifindex = s.hops.link
		to.Halen = uint8(copy(to.Addr[:], hop[:len(hop)/2]))
	}

	err := unix.Sendto(fd, m.packet(from), 0, to)
	if err != nil && !errors.Is(err, unix.ENOBUFS) { // ENOBUFS is ordinary packet loss.
		return fmt.Errorf("send an %s probe: %w", family.name, err)
	}
	return nil
}

// Receive calls handle for each message until ctx is done. handle must not keep the payload.
func (s *NativeSocket) Receive(ctx context.Context, handle func(NativeMessage)) error {
	defer context.AfterFunc(ctx, func() { _ = s.ready.SetReadDeadline(time.Now()) })()
	raw, err := s.ready.SyscallConn()
	hasRecord := func(uintptr) bool { return s.reader.AvailableBytes() > 0 }
	var record ringbuf.Record
	for err == nil {
		if err = raw.Read(hasRecord); err != nil {
			break
		}
		err = s.reader.ReadInto(&record)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			err = nil // The record is not committed yet, or was discarded.
		} else if m, ok := parseNativeRecord(record.RawSample); ok && err == nil {
			handle(m)
		}
	}

	if ctx.Err() != nil {
		return nil
	}
	return fmt.Errorf("read the probes for native routing: %w", err)
}
