package datapath_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
)

const (
	ethernetLen = 14
	macsLen     = 12
	// longestFuzzedPacket exceeds every MTU here, and fits the page that a test run has.
	longestFuzzedPacket = 3000
)

// FuzzPrograms runs an IP packet through each program that parses untrusted ones. Those of
// the tunnel also get its MACs, which hold headers there.
func FuzzPrograms(f *testing.F) {
	primary := newFuzzedNode(f, options{outside: true, dual: true})
	chained := newFuzzedNode(f, options{chained: true})
	hooks := []hook{
		primary.podHook(), chained.chainedHook(), primary.overlayHook(f), primary.outsideHook(f),
		primary.nodeHook(f), primary.relayHook(f), primary.questionHook(f), primary.returnHook(f),
	}
	hooks = append(hooks, chained.siblingHooks(f)...)

	for _, h := range hooks {
		for _, p := range h.redirected {
			// Otherwise a program that drops everything would have every property.
			ip := p.bytes()[ethernetLen:]
			if got := h.try(f, p.src.Is6(), h.validMACs, ip); got.verdict != verdictRedirect {
				f.Fatalf("%s: verdict %d from %s to %s, want a redirect", h.name, int32(got.verdict), p.src, p.dst)
			}

			for _, seed := range packetVariants(p) {
				f.Add(p.src.Is6(), h.validMACs, seed)
			}
			if h.inTunnel {
				addTunnelSeeds(f, p)
			}
		}
	}

	f.Fuzz(func(t *testing.T, ipv6 bool, macs, ip []byte) {
		ip = ip[:min(len(ip), longestFuzzedPacket)]
		for _, h := range hooks {
			got := h.try(t, ipv6, macs, ip)
			violation := h.violation(got)
			if !ipv6 && got.verdict != verdictDrop && validIPv4Checksum(got.in) && !validIPv4Checksum(got.out) {
				violation = "the IPv4 checksum is no longer valid"
			}
			if violation != "" {
				t.Errorf("%s: %s: verdict %d for\n%x, which became\n%x", h.name, violation, int32(got.verdict), got.in, got.out)
			}
		}
	})
}

// A hook is a program, and the link on which it gets packets.
type hook struct {
	name           string
	ns             namespace
	program        *ebpf.Program
	ifindex        int
	srcMAC, dstMAC string
	// inTunnel means that the sender chooses the MACs. The redirected packets have validMACs.
	inTunnel  bool
	validMACs []byte
	// redirected has valid packets, from which the seeds are derived.
	redirected []packet
	// violation returns the property that a run has violated, if any.
	violation func(hookRun) string
}

// hookRun is the result of a test run. Its packets have no Ethernet header.
type hookRun struct {
	// src and dst are invalid if the IP header is truncated.
	src, dst netip.Addr
	macs     []byte
	in, out  []byte
	verdict  uint32
}

func (r hookRun) passedChanged() bool { return r.verdict == verdictPass && !bytes.Equal(r.in, r.out) }

// try does not use node.run, which reports to the F that a fuzz function may not call.
func (h hook) try(t testing.TB, ipv6 bool, macs, ip []byte) hookRun {
	t.Helper()
	result := hookRun{in: ip}
	family := netip.IPv4Unspecified()
	srcAt := 12
	if ipv6 {
		family = netip.IPv6Unspecified()
		srcAt = 8
	}
	complete := len(ip) >= headerLen(family)
	if complete {
		dstAt := srcAt + family.BitLen()/8
		result.src, _ = netip.AddrFromSlice(ip[srcAt:dstAt])
		result.dst, _ = netip.AddrFromSlice(ip[dstAt:headerLen(family)])
	}

	frame := slices.Concat(mac(h.dstMAC), mac(h.srcMAC), binary.BigEndian.AppendUint16(nil, etherType(family)), ip)
	if h.inTunnel {
		copy(frame[:macsLen], macs)
	}
	result.macs = frame[:macsLen]

	run := ebpf.RunOptions{Data: frame, DataOut: make([]byte, len(frame)+256), Context: skBuff{Ifindex: uint32(h.ifindex)}}
	var err error
	h.ns.do(t, func() { result.verdict, err = h.program.Run(&run) })

	// Newer kernels reject a test run without a whole IP header.
	if !complete && errors.Is(err, unix.EINVAL) {
		t.Skip("the kernel does not run this packet")
	}
	if err != nil {
		t.Fatalf("%s: %v", h.name, err)
	}
	result.out = run.DataOut[ethernetLen:]
	return result
}

// fuzzedNode is a dual-stack node with a client pod, and a Service with a node port.
// Its peer exists only in its maps, which saves loading another datapath.
type fuzzedNode struct {
	*node
	client *pod
	peer   *node
}

func newFuzzedNode(f *testing.F, opts options) fuzzedNode {
	opts.ranges = []int{4, 6}
	m := newMesh(f, opts, 1)
	n := fuzzedNode{node: m.nodes[0]}
	n.client = n.addAnyPod(300)

	n.peer = &node{mesh: m, row: identity.Node{
		Cluster: "cluster2", ClusterID: 2, Name: "peer", Address: opts.underlayAddress(2, 1), PodCIDRs: opts.podRanges(2, 1),
	}}
	must(f, n.dp.Tunnels().Update(f.Context(), n.tunnelTo(n.peer)))
	for _, row := range append(n.peer.podRanges(), n.peer.address()) {
		must(f, n.dp.Addresses().Update(f.Context(), row))
	}

	backend := n.addAnyPod(301)
	n.openShop(lb.AffinityNone, backend)
	if opts.outside {
		n.openOutside(n.nodePort(), false, backend)
		n.openIPv6NodePort(f, backend)
	}
	return n
}

// openIPv6NodePort names the family, without which both ports would share their backends.
func (n fuzzedNode) openIPv6NodePort(f *testing.F, backend *pod) {
	for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
		frontend := n.outsideFrontend(netip.AddrPortFrom(n.row.OtherAddress, nodePort), protocol, false)
		frontend.ServicePort.Family = lb.IPv6
		must(f, n.dp.Frontends().Update(f.Context(), frontend))

		target := n.shopTarget(backend, protocol)
		target.Port = frontend.ServicePort
		target.Address = backend.row.Address6
		must(f, n.dp.Targets().Update(f.Context(), target))
	}
}

func (n fuzzedNode) isClient(a netip.Addr) bool { return slices.Contains(n.client.row.Addresses(), a) }

func (n fuzzedNode) hasFrontend(a netip.Addr) bool {
	return a.IsValid() && (a == n.shop().Addr() || a == n.row.Address || a == n.row.OtherAddress)
}

func (n fuzzedNode) isPeer(a netip.Addr) bool {
	return a == n.peer.row.Address || slices.ContainsFunc(n.peer.row.PodCIDRs, func(p netip.Prefix) bool { return p.Contains(a) })
}

// toPeer returns a packet of each family from the client to a pod of the peer.
func (n fuzzedNode) toPeer() (packets []packet) {
	for i, src := range n.client.row.Addresses() {
		packets = append(packets, packet{src: src, dst: inRange(n.peer.row.PodCIDRs[i], 2), srcPort: 40000, dstPort: 80})
	}
	return packets
}

func (n fuzzedNode) clientHook(name string, program *ebpf.Program) hook {
	return hook{
		name: name, ns: n.ns, program: program, redirected: n.toPeer(),
		ifindex: n.client.row.IfIndex, srcMAC: n.client.row.MAC, dstMAC: n.client.row.HostMAC,
	}
}

func (n fuzzedNode) podHook() hook {
	h := n.clientHook("pod", n.dp.PodProgram())
	h.redirected = append(h.redirected,
		packet{src: n.client.addr(), dst: n.shop().Addr(), srcPort: 40000, dstPort: n.shop().Port()})
	h.violation = func(r hookRun) string {
		switch {
		case !n.isClient(r.src) && r.verdict != verdictDrop:
			return "a spoofed source is not dropped"
		case !n.hasFrontend(r.dst) && r.passedChanged():
			return "a passed packet is changed"
		}
		return ""
	}
	return h
}

// chainedHook allows a spoofed source to pass, because it is the primary plugin's to judge.
func (n fuzzedNode) chainedHook() hook {
	h := n.clientHook("chained", n.dp.ChainedProgram())
	h.violation = func(r hookRun) string {
		balanced := n.isClient(r.src) && n.hasFrontend(r.dst)
		switch {
		case !n.isClient(r.src) && r.verdict == verdictRedirect:
			return "a spoofed source is redirected"
		case !balanced && r.passedChanged():
			return "a passed packet is changed"
		}
		return ""
	}
	return h
}

// tunnelHook gets the packets that a node sends with a VNI.
func (n fuzzedNode) tunnelHook(f *testing.F, name string, sender *node, vni identity.Number) hook {
	return hook{
		name: name, ns: n.ns, ifindex: n.device.Index, inTunnel: true,
		program: withTunnelKey(f, n.dp.OverlayProgram(), sender.row.Address, vni),
	}
}

// toClient returns a packet of each family from an address in a node's pod CIDRs to the client.
func (n fuzzedNode) toClient(sender *node) (packets []packet) {
	for i, dst := range n.client.row.Addresses() {
		src := inRange(sender.row.PodCIDRs[i], 2)
		packets = append(packets, packet{src: src, dst: dst, srcPort: 80, dstPort: 40000})
	}
	return packets
}

// peerHook gets the packets that the peer sends with an identity.
func (n fuzzedNode) peerHook(f *testing.F, name string, sender identity.Number) hook {
	h := n.tunnelHook(f, name, n.peer, sender)
	h.redirected = n.toClient(n.peer)
	h.violation = func(r hookRun) string {
		if !n.isPeer(r.src) && r.verdict != verdictDrop {
			return "a source that is not the sender's is not dropped"
		}
		return ""
	}
	return h
}

func (n fuzzedNode) overlayHook(f *testing.F) hook {
	return n.peerHook(f, "overlay", identity.Compose(2, 300))
}

func (n fuzzedNode) outsideHook(f *testing.F) hook {
	h := hook{name: "outside", ns: n.ns, program: n.dp.OutsideProgram(), ifindex: n.config.UnderlayIndex}
	n.ns.do(f, func() {
		link, err := net.InterfaceByIndex(h.ifindex)
		must(f, err)
		h.dstMAC = link.HardwareAddr.String()
	})
	for _, dst := range []netip.Addr{n.row.Address, n.row.OtherAddress} {
		h.redirected = append(h.redirected, packet{src: outsider(dst), dst: dst, srcPort: 40000, dstPort: nodePort})
	}
	h.violation = func(r hookRun) string {
		if !n.hasFrontend(r.dst) && (r.verdict != verdictPass || r.passedChanged()) {
			return "a packet for no Service does not pass unchanged"
		}
		return ""
	}
	return h
}

// withTunnelKey returns a program that sets the metadata of a VXLAN packet from an
// IPv4 sender, and then calls next. A test run cannot supply that metadata.
func withTunnelKey(t testing.TB, next *ebpf.Program, sender netip.Addr, vni identity.Number) *ebpf.Program {
	programs, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.ProgramArray, KeySize: 4, ValueSize: 4, MaxEntries: 1})
	must(t, err)
	t.Cleanup(func() { programs.Close() })
	must(t, programs.Put(uint32(0), next))

	// The key is a struct bpf_tunnel_key. What it sets as the local address is the
	// outer source, which next reads as the remote one.
	const keySize, localIPv4At = 44, 28
	var code asm.Instructions
	for at := int16(0); at < keySize; at += 4 {
		code = append(code, asm.StoreImm(asm.RFP, at-keySize, 0, asm.Word))
	}
	code = append(code,
		asm.StoreImm(asm.RFP, -keySize, int64(vni), asm.Word),
		asm.StoreImm(asm.RFP, localIPv4At-keySize, int64(int32(binary.BigEndian.Uint32(sender.AsSlice()))), asm.Word),
		asm.Mov.Reg(asm.R6, asm.R1),
		asm.Mov.Reg(asm.R2, asm.RFP),
		asm.Add.Imm(asm.R2, -keySize),
		asm.Mov.Imm(asm.R3, keySize),
		asm.Mov.Imm(asm.R4, 0),
		asm.FnSkbSetTunnelKey.Call(),

		asm.Mov.Reg(asm.R1, asm.R6),
		asm.LoadMapPtr(asm.R2, programs.FD()),
		asm.Mov.Imm(asm.R3, 0),
		asm.FnTailCall.Call(),
		asm.Mov.Imm(asm.R0, verdictDrop),
		asm.Return(),
	)

	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SchedCLS, Instructions: code, License: "Dual MIT/GPL"})
	must(t, err)
	t.Cleanup(func() { program.Close() })
	return program
}

// packetVariants returns IP packets between the addresses of p, with each kind of
// header that the programs parse, both whole and truncated.
func packetVariants(p packet) (variants [][]byte) {
	ipOf := func(p packet) []byte { return p.bytes()[ethernetLen:] }
	header := headerLen(p.src)
	p.payload = make([]byte, 32)
	udp := ipOf(p)

	// A SYN with an MSS option, which the tunnel clamps.
	syn := slices.Concat(udp[header:header+4], []byte{0, 0, 0, 1, 0, 0, 0, 0, 0x60, 0x02, 0xff, 0xff, 0, 0, 0, 0, 2, 4, 0x23, 0})

	// The replies that accept and refuse a SYN.
	const tcpFlagsAt = 13
	synACK := slices.Clone(syn)
	synACK[tcpFlagsAt] = 0x12
	reset := slices.Clone(syn)
	reset[tcpFlagsAt] = 0x14

	// An ICMP error that the packet is too big, which quotes a reply to p.
	reply := packet{src: p.dst, dst: p.src, srcPort: p.dstPort, dstPort: p.srcPort}
	icmp := byte(unix.IPPROTO_ICMP)
	tooBig := []byte{3, 4, 0, 0, 0, 0, 5, 0}
	unreachable := []byte{3, 3, 0, 0, 0, 0, 0, 0}
	if p.src.Is6() {
		icmp = unix.IPPROTO_ICMPV6
		unreachable = []byte{1, 4, 0, 0, 0, 0, 0, 0}
		tooBig = []byte{2, 0, 0, 0, 0, 0, 5, 0}
	}

	// A refusal by ICMP counts only if it quotes the SYN's sequence number.
	quotedSYN := withBody(ipOf(reply)[:header], unix.IPPROTO_TCP, slices.Concat(ipOf(reply)[header:header+4], syn[4:]))

	spoofed := p
	external := p
	oversized := p
	spoofed.src = outsider(p.src).Next()
	external.dst = outsider(p.dst).Next()
	oversized.payload = make([]byte, underlayMTU)

	whole := [][]byte{
		udp, ipOf(spoofed), ipOf(external), ipOf(oversized),
		withBody(udp[:header], unix.IPPROTO_TCP, syn),
		withBody(udp[:header], unix.IPPROTO_TCP, synACK),
		withBody(udp[:header], unix.IPPROTO_TCP, reset),
		withBody(udp[:header], icmp, slices.Concat(unreachable, quotedSYN)),
		withBody(udp[:header], icmp, slices.Concat(tooBig, ipOf(reply))),
	}
	whole = append(whole, fragments(udp, 24)...)
	if p.src.Is6() {
		// Each extension header has the next one's type, and 6 bytes of padding.
		extension := func(next byte) []byte { return []byte{next, 0, 1, 4, 0, 0, 0, 0} }
		chain := slices.Concat(extension(unix.IPPROTO_DSTOPTS), extension(unix.IPPROTO_UDP), udp[header:])
		whole = append(whole, withBody(udp[:header], unix.IPPROTO_HOPOPTS, chain))
	} else {
		routerAlert := []byte{0x94, 4, 0, 0}
		whole = append(whole, withBody(slices.Concat(udp[:header], routerAlert), unix.IPPROTO_UDP, udp[header:]))
	}

	for _, ip := range whole {
		variants = append(variants, ip, ip[:header+2], ip[:len(ip)-10])
	}
	return variants
}

// withBody returns an IP packet with a copy of header, adjusted to another body.
func withBody(header []byte, protocol byte, body []byte) []byte {
	ip := slices.Concat(header, body)
	if ip[0]>>4 == 6 {
		binary.BigEndian.PutUint16(ip[4:], uint16(len(body)))
		ip[6] = protocol
		return ip
	}

	ip[0] = 0x40 | byte(len(header)/4)
	binary.BigEndian.PutUint16(ip[2:], uint16(len(ip)))
	ip[9] = protocol
	binary.BigEndian.PutUint16(ip[10:], 0)
	binary.BigEndian.PutUint16(ip[10:], checksum(ip[:len(header)]))
	return ip
}

func validIPv4Checksum(ip []byte) bool {
	if len(ip) < 20 {
		return false
	}
	header := int(ip[0]&0x0f) * 4
	return header >= 20 && header <= len(ip) && checksum(ip[:header]) == 0
}
