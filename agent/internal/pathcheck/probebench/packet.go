package main

import (
	"encoding/binary"
	"slices"

	"golang.org/x/sys/unix"
)

// packet is a VXLAN header and an Ethernet frame with IPv4, without IP options.
type packet []byte

// Offsets in a packet.
const (
	ethernetAt  = 8
	ipAt        = ethernetAt + 14
	transportAt = ipAt + 20
	// A probe's message is defined in datapath/bpf/lib/echo.h.
	messageAt = transportAt + 8
)

const (
	echoPort       = 8473
	tcpHeaderSize  = 20
	tcpSYN, tcpACK = 0x02, 0x10
)

var be = binary.BigEndian

func (p packet) isIPv4() bool { return len(p) >= messageAt && p[ipAt] == 0x45 }

func (p packet) isProbe() bool {
	return p.isIPv4() && p[ipAt+9] == unix.IPPROTO_UDP && be.Uint16(p[transportAt+2:]) == echoPort
}

// node returns the index of the node whose pod CIDR has the destination.
func (p packet) node() int { return int(p[ipAt+17]-64)<<8 | int(p[ipAt+18]) }

// swap exchanges two fields of the same size.
func (p packet) swap(a, b, size int) {
	for i := range size {
		p[a+i], p[b+i] = p[b+i], p[a+i]
	}
}

// reverse swaps the IPs and ports. It also changes the source MAC, because a
// VXLAN device drops frames from its own.
func (p packet) reverse() {
	p[ethernetAt+11] ^= 1
	p.swap(ipAt+12, ipAt+16, 4)
	p.swap(transportAt, transportAt+2, 2)
}

// probeReply turns a probe into its reply.
func (p packet) probeReply() packet {
	p.reverse()
	p.swap(messageAt+8, messageAt+10, 1)
	return p
}

// sequenceLength returns how many sequence numbers a TCP segment occupies.
func (p packet) sequenceLength() int {
	if p[transportAt+13]&tcpSYN != 0 {
		return 1
	}
	return len(p) - transportAt - 4*int(p[transportAt+12]>>4)
}

func (p packet) needsACK() bool {
	return p[ipAt+9] == unix.IPPROTO_TCP && len(p) >= transportAt+tcpHeaderSize && p.sequenceLength() > 0
}

// ack turns a TCP segment into the response of a backend that accepts every
// connection and never sends data, and so needs no state.
func (p packet) ack() packet {
	length := p.sequenceLength()
	p = p[:transportAt+tcpHeaderSize]
	p.reverse()
	be.PutUint32(p[4:], uint32(backendIdentity)<<8) // the VNI

	ip := p[ipAt:transportAt]
	tcp := p[transportAt:]
	be.PutUint16(ip[2:], uint16(len(ip)+len(tcp)))
	be.PutUint16(ip[10:], 0)
	be.PutUint16(ip[10:], checksum(ip))

	seq := uint32(1)
	flags := tcp[13]&tcpSYN | tcpACK
	if flags&tcpSYN != 0 {
		seq = 0
	}
	be.PutUint32(tcp[8:], be.Uint32(tcp[4:])+uint32(length))
	be.PutUint32(tcp[4:], seq)
	copy(tcp[12:], []byte{tcpHeaderSize / 4 << 4, flags, 0xff, 0xff, 0, 0, 0, 0})
	be.PutUint16(tcp[16:], checksum(slices.Concat(ip[12:], []byte{0, unix.IPPROTO_TCP, 0, tcpHeaderSize}, tcp)))
	return p
}

// checksum returns the Internet checksum of an even number of bytes.
func checksum(b []byte) uint16 {
	var sum uint32
	for word := range slices.Chunk(b, 2) {
		sum += uint32(be.Uint16(word))
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}
