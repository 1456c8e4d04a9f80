package tun

import "encoding/binary"

// headerSize is the size of struct virtio_net_hdr_v1_hash_tunnel
// (linux/virtio_net.h), which precedes every packet. It starts with the ten
// bytes of struct virtio_net_hdr, so kernels without tunnel offload use the
// same layout with zero padding.
const headerSize = 24

// Values of the header's flags.
const (
	needsChecksum  = 1 // checksumStart+checksumOffset holds only the pseudo-header sum
	tunnelChecksum = 8 // the outer UDP header has a checksum
)

// Values of the header's gsoType: the segment type, combined with tunnel bits.
const (
	gsoNone         = 0
	gsoTCP4         = 1
	gsoTCP6         = 4
	gsoUDP          = 5
	gsoTunnel4      = 0x20 // the outer IP header is IPv4
	gsoTunnel6      = 0x40
	gsoTunnel       = gsoTunnel4 | gsoTunnel6
	gsoECN     byte = 0x80 // only the first segment has TCP's CWR flag
)

// header describes a packet's pending offloads. Offsets are in bytes from the
// start of the outer IP header.
type header struct {
	flags          byte
	gsoType        byte
	headers        uint16 // length of all headers; a hint
	gsoSize        uint16 // payload bytes per segment, except the last
	checksumStart  uint16 // offset of the innermost transport header
	checksumOffset uint16 // offset of the checksum in that header
	outerTransport uint16
	innerNetwork   uint16
}

// decodeHeader reads a header; b has headerSize bytes.
func decodeHeader(b []byte) header {
	le := binary.LittleEndian
	return header{
		flags: b[0], gsoType: b[1], headers: le.Uint16(b[2:]), gsoSize: le.Uint16(b[4:]),
		checksumStart:  le.Uint16(b[6:]),
		checksumOffset: le.Uint16(b[8:]), outerTransport: le.Uint16(b[20:]), innerNetwork: le.Uint16(b[22:]),
	}
}

// encode writes the header into b, which has headerSize bytes.
func (h header) encode(b []byte) {
	le := binary.LittleEndian
	clear(b[:headerSize])
	b[0], b[1] = h.flags, h.gsoType
	le.PutUint16(b[2:], h.headers)
	le.PutUint16(b[4:], h.gsoSize)
	le.PutUint16(b[6:], h.checksumStart)
	le.PutUint16(b[8:], h.checksumOffset)
	le.PutUint16(b[20:], h.outerTransport)
	le.PutUint16(b[22:], h.innerNetwork)
}
