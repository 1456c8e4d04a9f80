package tun

import "encoding/binary"

// Limits on coalesced packets.
const (
	// maxPacket is the largest IP packet, in bytes.
	maxPacket = 0xffff
	// maxSegments is the maximum number of segments per packet
	// (UDP_MAX_SEGMENTS in older kernels).
	maxSegments = 64
)

// group is a run of packets that is written to the kernel as one.
type group struct {
	first   wire
	packets [][]byte // includes first
	length  int      // of the coalesced packet, in bytes
	open    bool     // more packets may join
	checked bool     // first's checksums are verified
}

// coalescer merges the packets of a batch, preserving the order within each flow.
type coalescer struct {
	port uint16 // VXLAN port
	// noTunnels is set if the kernel takes no coalesced VXLAN.
	noTunnels bool
	groups    []group
}

// reset clears the batch and keeps the allocated memory.
func (c *coalescer) reset() {
	for i := range c.groups {
		clear(c.groups[i].packets)
		c.groups[i].packets = c.groups[i].packets[:0]
		c.groups[i].first = wire{}
	}
	c.groups = c.groups[:0]
}

// add adds the next packet of the batch. The caller must not modify it until reset.
func (c *coalescer) add(packet []byte) {
	w, known := parse(packet, c.port)
	if !known || (c.noTunnels && w.outer > 0) {
		c.begin(w).open = false
		return
	}
	if g := c.find(w.flow); g != nil {
		if g.join(&w) {
			return
		}
		// Close the group, so that later packets cannot overtake this one.
		g.open = false
	}
	g := c.begin(w)
	g.open = w.coalescible && !(w.tcp && w.flags()&tcpPSH != 0)
}

// find returns the group that a packet of the flow may join, or nil.
func (c *coalescer) find(flow uint64) *group {
	for i := len(c.groups) - 1; i >= 0; i-- {
		if g := &c.groups[i]; g.open && g.first.flow == flow {
			return g
		}
	}
	return nil
}

// begin starts a new group with w.
func (c *coalescer) begin(w wire) *group {
	if len(c.groups) < cap(c.groups) {
		c.groups = c.groups[:len(c.groups)+1]
	} else {
		c.groups = append(c.groups, group{})
	}
	g := &c.groups[len(c.groups)-1]
	*g = group{first: w, packets: append(g.packets[:0], w.packet), length: len(w.packet)}
	return g
}

// join appends w to the group if it is the next segment, and reports whether it
// did.
func (g *group) join(w *wire) bool {
	payload := len(w.packet) - w.headers
	size := len(g.first.payload())
	n := len(g.packets)
	if !w.coalescible || payload > size || g.length+payload > maxPacket || n == maxSegments || !w.follows(&g.first, n) {
		return false
	}
	if w.tcp && w.sequence() != g.first.sequence()+uint32(n*size) {
		return false
	}
	if (!g.checked && !g.first.valid()) || !w.valid() {
		return false // The kernel checks them individually and drops bad ones.
	}
	g.checked = true
	g.packets = append(g.packets, w.packet)
	g.length += payload
	g.open = payload == size && !(w.tcp && w.flags()&tcpPSH != 0)
	return true
}

// build appends the virtio header and the coalesced packet's headers to dst.
// The payloads of all packets must follow.
func (g *group) build(dst []byte) []byte {
	dst = append(dst, make([]byte, headerSize)...)
	begin := len(dst)
	dst = append(dst, g.first.packet[:g.first.headers]...)
	w := &g.first
	packet := dst[begin:]

	h := header{
		flags: needsChecksum, headers: uint16(w.headers), gsoSize: uint16(len(w.payload())),
		checksumStart: uint16(w.transport), outerTransport: uint16(w.outer), innerNetwork: uint16(w.network),
	}
	if w.outer > 0 {
		g.buildOuter(packet, &h)
	}
	g.buildInner(packet[w.network:], &h)
	h.encode(dst[begin-headerSize:])
	return dst
}

// buildOuter rewrites the outer headers for the coalesced packet. It leaves a
// partial checksum, as the kernel expects.
func (g *group) buildOuter(packet []byte, h *header) {
	h.gsoType = gsoTunnel4
	if packet[0]>>4 == 6 {
		h.gsoType = gsoTunnel6
	}

	setIPLength(packet, g.first.outer, g.length)
	udp := packet[g.first.outer:]
	length := g.length - g.first.outer
	binary.BigEndian.PutUint16(udp[udpLength:], uint16(length))
	if binary.BigEndian.Uint16(udp[udpChecksum:]) != 0 {
		h.flags |= tunnelChecksum
		binary.BigEndian.PutUint16(udp[udpChecksum:], notZero(pseudo(packet, protocolUDP, length)))
	}
}

// buildInner rewrites the inner headers for the coalesced packet. ip starts at
// the inner IP header.
func (g *group) buildInner(ip []byte, h *header) {
	w := &g.first
	headerLength := w.transport - w.network
	length := g.length - w.transport
	setIPLength(ip, headerLength, g.length-w.network)
	transport := ip[headerLength:]
	if !w.tcp {
		h.gsoType |= gsoUDP
		h.checksumOffset = udpChecksum
		binary.BigEndian.PutUint16(transport[udpLength:], uint16(length))
		binary.BigEndian.PutUint16(transport[udpChecksum:], pseudo(ip, protocolUDP, length))
		return
	}
	h.gsoType |= gsoTCP4
	if ip[0]>>4 == 6 {
		h.gsoType = h.gsoType&^gsoTCP4 | gsoTCP6
	}
	h.checksumOffset = tcpChecksum
	last := g.packets[len(g.packets)-1]
	transport[tcpFlags] |= last[w.transport+tcpFlags] & tcpPSH
	binary.BigEndian.PutUint16(transport[tcpChecksum:], pseudo(ip, protocolTCP, length))
}
