package udpbind

import (
	"encoding/binary"
	"net/netip"
	"unsafe"

	"golang.org/x/sys/unix"
)

// mmsghdr is an element of the argument of sendmmsg and recvmmsg.
type mmsghdr struct {
	unix.Msghdr
	length uint32
}

// controlBuffer has room for a source address and a segment size, and the
// alignment of a control message.
type controlBuffer [8]uint64

func (c *controlBuffer) bytes() []byte { return (*[unsafe.Sizeof(*c)]byte)(unsafe.Pointer(c))[:] }

// encode writes the control messages for a source address, if it is valid, and
// a segment size, if it is not 0. It returns their length.
func (c *controlBuffer) encode(source netip.Addr, segment int) (n int) {
	*c = controlBuffer{}
	add := func(level, kind int32, size int) []byte {
		b := c.bytes()[n:]
		h := (*unix.Cmsghdr)(unsafe.Pointer(&b[0]))
		h.Level = level
		h.Type = kind
		h.SetLen(unix.CmsgLen(size))
		n += unix.CmsgSpace(size)
		return b[unix.CmsgLen(0):]
	}
	// The interface index stays 0, so that replies follow route changes.
	if source.Is4() {
		*(*[4]byte)(add(unix.IPPROTO_IP, unix.IP_PKTINFO, unix.SizeofInet4Pktinfo)[4:]) = source.As4()
	} else if source.Is6() {
		*(*[16]byte)(add(unix.IPPROTO_IPV6, unix.IPV6_PKTINFO, unix.SizeofInet6Pktinfo)) = source.As16()
	}
	if segment != 0 {
		binary.NativeEndian.PutUint16(add(unix.IPPROTO_UDP, unix.UDP_SEGMENT, 2), uint16(segment))
	}
	return n
}

// decode returns the local address of a received message, and its segment size
// if the kernel coalesced it. n is the length of the control messages.
func (c *controlBuffer) decode(n int) (local netip.Addr, segment int) {
	for rest := c.bytes()[:n]; len(rest) >= unix.SizeofCmsghdr; {
		h, data, next, err := unix.ParseOneSocketControlMessage(rest)
		if err != nil {
			break
		}
		switch {
		case h.Level == unix.IPPROTO_IP && h.Type == unix.IP_PKTINFO && len(data) >= unix.SizeofInet4Pktinfo:
			local = netip.AddrFrom4([4]byte(data[4:]))
		case h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_PKTINFO && len(data) >= unix.SizeofInet6Pktinfo:
			local = netip.AddrFrom16([16]byte(data))
		case h.Level == unix.IPPROTO_UDP && h.Type == unix.UDP_GRO && len(data) >= 4:
			segment = int(binary.NativeEndian.Uint32(data))
		}
		rest = next
	}
	return local, segment
}
