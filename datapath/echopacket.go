package datapath

import (
	"encoding/binary"
	"fmt"
	"math"
	"net/netip"

	"golang.org/x/sys/unix"
)

// echoMessageSize is the size of a probe message in bytes.
var echoMessageSize = binary.Size(bpfEchoMessage{})

const (
	udpHeader = 8
	echoHops  = 64 // TTL or hop limit of requests
)

// family holds the probe parameters that depend on the IP family.
type family struct {
	name      string
	etherType uint16
	headers   int // bytes before the message: the IP header without options, and the UDP header
}

func echoFamily(a netip.Addr) family {
	if a.Unmap().Is4() {
		return family{"IPv4", unix.ETH_P_IP, 20 + udpHeader}
	}
	return family{"IPv6", unix.ETH_P_IPV6, 40 + udpHeader}
}

// EchoEnds has the source addresses of two nodes' packets on the underlay, as the
// other one receives them. They differ from the nodes' own behind NAT.
type EchoEnds struct{ Local, Remote netip.Addr }

// echoRequest builds a request as defined in bpf/lib/echo.h, zero-padded to an
// IP packet of size bytes. It has the ends if they are set and fit.
func echoRequest(
	from netip.AddrPort, to netip.Addr, nonce uint64, size int, ends EchoEnds,
) ([]byte, error) {
	f := echoFamily(to)
	if size < f.headers+echoMessageSize || size > math.MaxUint16 {
		return nil, fmt.Errorf("invalid probe size %d", size)
	}

	message, err := binary.Append(nil, binary.NativeEndian, bpfEchoMessage{
		Magic: [8]uint8([]byte("causeway")), Type: uint8(bpfEchoTypeECHO_REQUEST),
		OtherType: uint8(bpfEchoTypeECHO_REPLY), Nonce: nonce,
	})
	if err != nil {
		return nil, err
	}

	padding := make([]byte, size-f.headers-len(message))
	if ends != (EchoEnds{}) {
		// It fails only for a probe that is too small to be fragmented.
		_, _ = binary.Encode(padding, binary.NativeEndian,
			bpfEchoEnds{Requester: toIP(ends.Local), Responder: toIP(ends.Remote)})
	}
	return echoDatagram(from, to, append(message, padding...)), nil
}

// echoDatagram builds an IP packet addressed to the probe UDP port.
func echoDatagram(from netip.AddrPort, to netip.Addr, payload []byte) []byte {
	size := echoFamily(to).headers + len(payload)
	packet := probeHeader(from.Addr(), to, unix.IPPROTO_UDP, echoHops, size)
	udp := len(packet)
	packet = binary.BigEndian.AppendUint16(packet, from.Port())
	packet = binary.BigEndian.AppendUint16(packet, uint16(bpfEchoPortECHO_PORT))
	packet = binary.BigEndian.AppendUint16(packet, uint16(size-udp))
	packet = append(append(packet, 0, 0), payload...)
	if to.Is6() { // The checksum is optional over IPv4 (RFC 768).
		binary.BigEndian.PutUint16(packet[udp+6:], transportChecksum(from.Addr(), to, unix.IPPROTO_UDP, packet[udp:]))
	}
	return packet
}

// probeHeader builds the IP header (RFC 791, RFC 8200) of a packet that must
// not be fragmented.
func probeHeader(from, to netip.Addr, protocol, hops uint8, size int) []byte {
	if to.Is6() {
		h := []byte{0x60, 0, 0, 0, byte((size - 40) >> 8), byte(size - 40), protocol, hops}
		return append(append(h, from.AsSlice()...), to.AsSlice()...)
	}
	h := []byte{0x45, 0, byte(size >> 8), byte(size), 0, 0, 0x40, 0, hops, protocol, 0, 0}
	h = append(append(h, from.AsSlice()...), to.AsSlice()...)
	binary.BigEndian.PutUint16(h[10:], onesComplement(h))
	return h
}

// transportChecksum follows RFC 8200, section 8.1, which gives the right sum for IPv4
// too. A result of 0 is sent as 0xffff.
func transportChecksum(from, to netip.Addr, protocol uint8, body []byte) uint16 {
	pseudo := append(from.AsSlice(), to.AsSlice()...)
	pseudo = binary.BigEndian.AppendUint32(pseudo, uint32(len(body)))
	pseudo = append(pseudo, 0, 0, 0, protocol)
	if sum := onesComplement(append(pseudo, body...)); sum != 0 {
		return sum
	}
	return 0xffff
}

// onesComplement returns the Internet checksum (RFC 1071).
func onesComplement(b []byte) uint16 {
	if len(b)%2 != 0 {
		b = append(b[:len(b):len(b)], 0)
	}
	var sum uint32
	for i := 0; i < len(b); i += 2 {
		sum += uint32(binary.BigEndian.Uint16(b[i:]))
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}
