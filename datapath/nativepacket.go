package datapath

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// The two sizes of a NativeMessage's payload, in bytes. A long one needs the tunnel.
const (
	NativeShort = int(bpfNativeSizeNATIVE_SHORT)
	NativeLong  = int(bpfNativeSizeNATIVE_LONG)
)

const nativeMagic = "cwnative"

// NativeCarrier is the kind of packet that holds a NativeMessage.
type NativeCarrier uint8

// The TCP and ICMP packets are replies to nothing. A stateful firewall drops them, as it
// would the connections that move between the tunnel and the native path.
const (
	NativeUDP  NativeCarrier = iota
	NativeTCP                // a SYN-ACK
	NativeICMP               // an echo reply
	NativeTunnel
)

// NativeMessage goes between two nodes' pod-side addresses; see bpf/lib/native_messages.h.
type NativeMessage struct {
	// Peer is the other node's address. Only NativeTunnel verifies it.
	Peer    netip.Addr
	Carrier NativeCarrier
	// Size is that of the IP packet in bytes, if it is padded.
	Size    int
	Payload []byte
	// Flow, if set, replaces a probe's source and ports. A TCP probe is then a SYN.
	Flow NativeFlow
	// Sample marks a report from this node's kernel, without a payload: a pod has
	// sent Flow natively to the node whose underlay address is Peer.
	Sample bool
}

// NativeFlow is a packet's source, and its destination port or 0 for the probes' own.
type NativeFlow struct {
	Source netip.AddrPort
	Port   uint16
}

// packet builds the IP packet.
func (m NativeMessage) packet(from netip.Addr) []byte {
	from = cmp.Or(m.Flow.Source.Addr(), from)
	be := binary.BigEndian
	header := echoFamily(from).headers - udpHeader
	body := slices.Concat(make([]byte, bpfNativeSizeNATIVE_OFFSET), []byte(nativeMagic), m.Payload)
	body = append(body, make([]byte, max(0, m.Size-header-len(body)))...)
	if m.Carrier != NativeICMP {
		be.PutUint16(body, cmp.Or(m.Flow.Source.Port(), uint16(bpfEchoPortECHO_PORT)))
		be.PutUint16(body[2:], cmp.Or(m.Flow.Port, uint16(bpfEchoPortECHO_PORT)))
	}

	protocol := uint8(unix.IPPROTO_UDP)
	checksum := body[6:]
	switch {
	case m.Carrier == NativeTCP:
		protocol = unix.IPPROTO_TCP
		checksum = body[16:]
		copy(body[4:], []byte{0, 0, 0, 1, 0, 0, 0, 1, 5 << 4, 0x12, 0xff, 0xff}) // from the sequence number to the window
		if m.Flow.Source.IsValid() {                                             // An ACL may pass everything with ACK set.
			body[11], body[13] = 0, 0x02
		}
	case m.Carrier == NativeICMP && from.Is4():
		protocol = unix.IPPROTO_ICMP
		checksum = body[2:]
	case m.Carrier == NativeICMP:
		protocol = unix.IPPROTO_ICMPV6
		checksum = body[2:]
		body[0] = 129
	default:
		be.PutUint16(body[4:], uint16(len(body)))
	}
	if protocol == unix.IPPROTO_ICMP {
		be.PutUint16(checksum, onesComplement(body))
	} else {
		be.PutUint16(checksum, transportChecksum(from, m.Peer, protocol, body))
	}
	return append(probeHeader(from, m.Peer, protocol, uint8(bpfNativeLimitNATIVE_HOPS), header+len(body)), body...)
}

// parseNativeRecord decodes an entry of the ring. The payload points into it.
func parseNativeRecord(raw []byte) (m NativeMessage, ok bool) {
	var record bpfNativeRecord
	n, err := binary.Decode(raw, binary.NativeEndian, &record)
	if err != nil {
		return m, false
	}

	m = NativeMessage{
		Peer: netip.AddrFrom16(record.Source.Bytes).Unmap(), Size: int(record.Len),
		Payload: raw[n:],
	}
	if bpfNativeOrigin(record.Origin) == bpfNativeOriginNATIVE_SAMPLE {
		var s struct {
			Node     [16]byte
			From, To uint16
		}
		if _, err := binary.Decode(m.Payload, binary.BigEndian, &s); err != nil {
			return m, false
		}
		m = NativeMessage{
			Peer: netip.AddrFrom16(s.Node).Unmap(),
			Flow: NativeFlow{netip.AddrPortFrom(m.Peer, s.From), s.To}, Sample: true,
		}
	}

	switch {
	case bpfNativeOrigin(record.Origin) == bpfNativeOriginNATIVE_TUNNEL:
		m.Carrier = NativeTunnel
	case record.Protocol == unix.IPPROTO_TCP:
		m.Carrier = NativeTCP
	case record.Protocol != unix.IPPROTO_UDP:
		m.Carrier = NativeICMP
	}
	return m, true
}
