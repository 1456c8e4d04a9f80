package tun

import (
	"encoding/binary"
	"math/bits"
)

// sum returns the uncomplemented ones' complement sum of b as big-endian words (RFC
// 1071). When data is summed in parts, all but the last must have an even length.
func sum(b []byte) uint16 {
	// Byte order only swaps the result, so load eight bytes at a time in
	// little-endian order and swap at the end.
	le := binary.LittleEndian
	var s, carry uint64
	for len(b) >= 64 {
		s, carry = bits.Add64(s, le.Uint64(b[0:8]), 0)
		s, carry = bits.Add64(s, le.Uint64(b[8:16]), carry)
		s, carry = bits.Add64(s, le.Uint64(b[16:24]), carry)
		s, carry = bits.Add64(s, le.Uint64(b[24:32]), carry)
		s, carry = bits.Add64(s, le.Uint64(b[32:40]), carry)
		s, carry = bits.Add64(s, le.Uint64(b[40:48]), carry)
		s, carry = bits.Add64(s, le.Uint64(b[48:56]), carry)
		s, carry = bits.Add64(s, le.Uint64(b[56:64]), carry)
		s += carry
		b = b[64:]
	}
	for len(b) >= 8 {
		s, carry = bits.Add64(s, le.Uint64(b[0:8]), 0)
		s += carry
		b = b[8:]
	}
	if len(b) > 0 {
		var rest [8]byte
		copy(rest[:], b)
		s, carry = bits.Add64(s, le.Uint64(rest[:]), 0)
		s += carry
	}
	s = s>>32 + s&0xffffffff
	s = s>>32 + s&0xffffffff
	s = s>>16 + s&0xffff
	s = s>>16 + s&0xffff
	return bits.ReverseBytes16(uint16(s))
}

// add returns the ones' complement sum of a and b.
func add(a, b uint16) uint16 {
	s := uint32(a) + uint32(b)
	return uint16(s>>16 + s&0xffff)
}

// notZero replaces 0, which means "no checksum" in UDP, with the equivalent 0xffff.
func notZero(checksum uint16) uint16 {
	if checksum == 0 {
		return 0xffff
	}
	return checksum
}

// pseudo returns the TCP or UDP pseudo-header sum for ip, which must have no
// options or extension headers. length includes the transport header and payload.
func pseudo(ip []byte, protocol byte, length int) uint16 {
	addresses := ip[12:20]
	if ip[0]>>4 == 6 {
		addresses = ip[8:40]
	}
	return add(add(sum(addresses), uint16(protocol)), uint16(length))
}

// setIPLength sets the packet's total length in its IP header. For IPv4, it
// also updates the checksum over headerLength bytes.
func setIPLength(ip []byte, headerLength, length int) {
	if ip[0]>>4 == 6 {
		binary.BigEndian.PutUint16(ip[4:], uint16(length-ipv6HeaderLength))
		return
	}
	binary.BigEndian.PutUint16(ip[2:], uint16(length))
	ip[10], ip[11] = 0, 0
	binary.BigEndian.PutUint16(ip[10:], ^sum(ip[:headerLength]))
}
