package relay

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"causeway/tunnel/transit/internal/privileged"
	"causeway/tunnel/transit/internal/wire"
)

const (
	// The limits of one UDP GSO write.
	maxSegments = 64
	maxWrite    = 65507
	// controlSize has room for packet information of both families and the GRO size.
	controlSize = 128
)

// tuple is the two ends of a UDP flow. local is valid on a listening socket,
// which must respond from the address that the dialer used.
type tuple struct {
	remote netip.AddrPort
	local  netip.Addr
}

// packet is the datagrams of one flow that the kernel delivered together.
type packet struct {
	wire.Run
	tuple
}

// mmsghdr is struct mmsghdr of recvmmsg(2).
type mmsghdr struct {
	unix.Msghdr
	length uint32
}

// slot is the memory for one message of a read.
type slot struct {
	iovec   unix.Iovec
	name    unix.RawSockaddrInet6
	control [controlSize]byte
	data    []byte
}

// socket is a UDP socket with GSO and GRO. One goroutine reads, and any may write.
//
// Its system calls never block, so they bypass Go's scheduler, which would wake
// its monitor thread for each and so cost more than the call.
type socket struct {
	conn  *net.UDPConn
	raw   syscall.RawConn
	noGSO atomic.Bool
	// small is true if the process lacked the capability to enlarge the buffers.
	small bool

	headers []mmsghdr
	slots   []slot
	packets []packet
}

// listenUDP opens a socket that reads up to batch packets at once. If device is
// not empty, it receives only from that interface. agent binds a privileged port,
// and may be nil for port 0.
func listenUDP(agent *privileged.Agent, network, address, device string, batch int) (*socket, error) {
	s := &socket{headers: make([]mmsghdr, batch), slots: make([]slot, batch)}
	conn, err := listenThrough(agent, func(_, _ string, raw syscall.RawConn) (err error) {
		failed := raw.Control(func(fd uintptr) {
			s.small = privileged.EnlargeBuffers(int(fd)) != nil
			err = tuneUDP(int(fd), device)
		})
		return errors.Join(failed, err)
	}, func(c control) (net.PacketConn, error) {
		return (&net.ListenConfig{Control: c}).ListenPacket(context.Background(), network, address)
	}, net.FilePacketConn)
	if err != nil {
		return nil, err
	}
	s.conn = conn.(*net.UDPConn)
	if s.raw, err = s.conn.SyscallConn(); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	for i := range s.slots {
		slot := &s.slots[i]
		h := &s.headers[i]
		slot.data = make([]byte, wire.MaxRun)
		slot.iovec.Base = &slot.data[0]
		slot.iovec.SetLen(len(slot.data))
		h.Name = (*byte)(unsafe.Pointer(&slot.name))
		h.Iov = &slot.iovec
		h.Control = &slot.control[0]
		h.SetIovlen(1)
	}
	return s, nil
}

// tuneUDP ignores the failure of options that only affect speed, or that do not
// apply to the socket's family.
func tuneUDP(fd int, device string) error {
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_GRO, 1)
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_PKTINFO, 1)
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1)
	if device != "" {
		return unix.BindToDevice(fd, device)
	}
	return nil
}

// enlargeBuffers asks the agent for large buffers if the socket lacks them.
func (s *socket) enlargeBuffers(agent *privileged.Agent) {
	if s.small {
		agent.EnlargeBuffers(s.raw)
	}
}

// dontFragment makes a link drop packets above its path MTU, and ignore ICMP
// errors, which anyone can forge. The agents then measure the path MTU and send
// smaller packets. Fragments would cost a transit node several times the CPU.
func (s *socket) dontFragment() {
	_ = s.raw.Control(func(fd uintptr) { // One option may not apply to the family.
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_PROBE)
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_PROBE)
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_DONTFRAG, 1)
	})
}

// read waits for packets, which are valid until the next read.
func (s *socket) read() ([]packet, error) {
	for i := range s.headers {
		s.headers[i].Namelen = unix.SizeofSockaddrInet6
		s.headers[i].SetControllen(controlSize)
	}
	var n uintptr
	var errno unix.Errno
	err := s.raw.Read(func(fd uintptr) bool {
		n, _, errno = unix.RawSyscall6(unix.SYS_RECVMMSG, fd, uintptr(unsafe.Pointer(&s.headers[0])),
			uintptr(len(s.headers)), unix.MSG_DONTWAIT, 0, 0)
		return errno != unix.EAGAIN
	})
	if err != nil || errno != 0 {
		return nil, err // The errors of a UDP socket are about single packets.
	}
	s.packets = s.packets[:0]
	for i, h := range s.headers[:n] {
		if h.length > 0 {
			s.packets = append(s.packets, s.slots[i].packet(int(h.length), int(h.Controllen)))
		}
	}
	return s.packets, nil
}

func (s *slot) packet(length, controlLength int) packet {
	p := packet{Bytes: s.data[:length], Size: length}
	name := (*[unix.SizeofSockaddrInet6]byte)(unsafe.Pointer(&s.name))
	from := netip.AddrFrom16(s.name.Addr).Unmap()
	if s.name.Family == unix.AF_INET {
		from = netip.AddrFrom4([4]byte(name[4:8]))
	}
	p.remote = netip.AddrPortFrom(from, binary.BigEndian.Uint16(name[2:]))
	for rest := s.control[:controlLength]; len(rest) >= unix.SizeofCmsghdr; {
		h, data, next, err := unix.ParseOneSocketControlMessage(rest)
		switch {
		case err != nil:
			return p
		case h.Level == unix.IPPROTO_UDP && h.Type == unix.UDP_GRO && len(data) >= 4:
			p.Size = max(1, int(binary.NativeEndian.Uint32(data)))
		case h.Level == unix.IPPROTO_IP && h.Type == unix.IP_PKTINFO && len(data) >= unix.SizeofInet4Pktinfo:
			p.local = netip.AddrFrom4([4]byte(data[8:12]))
		case h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_PKTINFO && len(data) >= unix.SizeofInet6Pktinfo:
			p.local = netip.AddrFrom16([16]byte(data[:16])).Unmap()
		}
		rest = next
	}
	return p
}

// write sends each frame of a run as a datagram. It never blocks: one slow
// destination must not delay the others.
func (s *socket) write(run wire.Run, to tuple) (err error) {
	step := run.Size * max(1, min(maxSegments, maxWrite/run.Size))
	for _, part := range (wire.Run{Bytes: run.Bytes, Size: step}).All() {
		if len(part) > run.Size && !s.noGSO.Load() {
			switch failed := s.send(part, run.Size, to); failed {
			case unix.EIO: // The interface has no checksum offload.
				s.noGSO.Store(true)
			case unix.EINVAL, unix.EMSGSIZE: // Only single datagrams are fragmented.
			case nil:
				continue
			default:
				err = failed
				continue
			}
		}
		for _, datagram := range (wire.Run{Bytes: part, Size: run.Size}).All() {
			if failed := s.send(datagram, 0, to); failed != nil {
				err = failed
			}
		}
	}
	return err
}

// outgoing is the memory for one sendmsg(2).
type outgoing struct {
	header unix.Msghdr
	slot
}

var outgoings = sync.Pool{New: func() any { return new(outgoing) }}

func (s *socket) send(b []byte, segment int, to tuple) error {
	out := outgoings.Get().(*outgoing)
	defer outgoings.Put(out)
	*out = outgoing{}
	name := (*[unix.SizeofSockaddrInet6]byte)(unsafe.Pointer(&out.name))
	binary.BigEndian.PutUint16(name[2:], to.remote.Port())
	if ip := to.remote.Addr(); ip.Is4() {
		out.name.Family, *(*[4]byte)(name[4:]) = unix.AF_INET, ip.As4()
	} else {
		out.name.Family, out.name.Addr = unix.AF_INET6, ip.As16()
	}
	control := out.control[:0]
	switch {
	case to.local.Is4():
		var info [unix.SizeofInet4Pktinfo]byte
		*(*[4]byte)(info[4:]) = to.local.As4()
		control = appendControl(control, unix.IPPROTO_IP, unix.IP_PKTINFO, info[:])
	case to.local.Is6():
		var info [unix.SizeofInet6Pktinfo]byte
		*(*[16]byte)(info[:]) = to.local.As16()
		control = appendControl(control, unix.IPPROTO_IPV6, unix.IPV6_PKTINFO, info[:])
	}
	if segment > 0 {
		var size [2]byte
		binary.NativeEndian.PutUint16(size[:], uint16(segment))
		control = appendControl(control, unix.IPPROTO_UDP, unix.UDP_SEGMENT, size[:])
	}
	out.iovec.Base = &b[0]
	out.iovec.SetLen(len(b))
	out.header = unix.Msghdr{Name: &name[0], Namelen: uint32(len(name)), Iov: &out.iovec, Control: &out.control[0]}
	out.header.SetIovlen(1)
	out.header.SetControllen(len(control))
	var errno unix.Errno
	err := s.raw.Control(func(fd uintptr) {
		_, _, errno = unix.RawSyscall(unix.SYS_SENDMSG, fd, uintptr(unsafe.Pointer(&out.header)), unix.MSG_DONTWAIT)
	})
	if errno != 0 {
		return errno
	}
	return err
}

// appendControl adds a control message within b's zeroed capacity.
func appendControl(b []byte, level, kind int32, data []byte) []byte {
	start := len(b)
	b = b[:start+unix.CmsgSpace(len(data))]
	h := (*unix.Cmsghdr)(unsafe.Pointer(&b[start]))
	h.Level = level
	h.Type = kind
	h.SetLen(unix.CmsgLen(len(data)))
	copy(b[start+unix.CmsgLen(0):], data)
	return b
}

func (s *socket) close() { _ = s.conn.Close() }
