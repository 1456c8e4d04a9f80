package datapath_test

import (
	"context"
	"encoding/binary"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/policy"
)

const (
	tcpFIN = 0x01
	tcpRST = 0x04
)

// script runs the pod program on synthetic packets between two pods of one
// node, so that their number and order are exact.
type script struct {
	n              *node
	client, server *pod
}

// frame returns a packet of 40 bytes, for the caller to complete its transport header.
func (s script) frame(from, to *pod, protocol uint8, fromPort, toPort uint16) packet {
	return packet{
		srcMAC: from.row.MAC, dstMAC: from.row.HostMAC, src: from.addr(), dst: to.addr(),
		protocol: protocol, srcPort: fromPort, dstPort: toPort, payload: make([]byte, 12),
	}
}

func (s script) run(from *pod, frame []byte) {
	s.n.run(s.n.dp.PodProgram(), frame, skBuff{Ifindex: uint32(from.row.IfIndex)})
}

// segment sends TCP from the client's port to port 80, or back.
func (s script) segment(from *pod, port uint16, flags byte, sequence uint32) {
	p := s.frame(s.client, s.server, unix.IPPROTO_TCP, port, 80)
	if from == s.server {
		p = s.frame(s.server, s.client, unix.IPPROTO_TCP, 80, port)
	}
	frame := p.bytes()
	binary.BigEndian.PutUint32(frame[34+4:], sequence)
	frame[34+13] = flags
	s.run(from, frame)
}

func (s script) handshake(port uint16, sequence uint32) {
	s.segment(s.client, port, tcpSYN, sequence)
	s.segment(s.server, port, tcpSYN|tcpACK, 1)
	s.segment(s.client, port, tcpACK, sequence+1)
}

func (s script) end(protocol uint8, port, to uint16) flowEnd {
	return flowEnd{
		protocol: protocol, source: netip.AddrPortFrom(s.client.addr(), port),
		destination: netip.AddrPortFrom(s.server.addr(), to),
		from:        s.client.row.Identity, to: s.server.row.Identity,
	}
}

// expect checks both ends of a TCP connection.
func (s script) expect(t *testing.T, all flowEvents, port uint16, kinds string, packets, replies uint64) {
	t.Helper()
	want := datapath.FlowCounts{Packets: packets, Bytes: 40 * packets, ReplyPackets: replies, ReplyBytes: 40 * replies}
	all.expectCounts(t, s.end(unix.IPPROTO_TCP, port, 80), kinds, want)
	all.expectCounts(t, s.end(unix.IPPROTO_TCP, port, 80).arrived(), kinds, want)
}

// flood sends n UDP packets, each from another port.
func (s script) flood(t *testing.T, p packet, n int) {
	s.n.ns.do(t, func() {
		for i := range n {
			p.srcPort = uint16(2000 + i)
			_, err := s.n.dp.PodProgram().Run(&ebpf.RunOptions{
				Data: p.bytes(), Context: skBuff{Ifindex: uint32(s.client.row.IfIndex)},
			})
			must(t, err)
		}
	})
}

func TestFlowStates(t *testing.T) {
	t.Parallel()
	n := newMesh(t, options{}, 1).nodes[0]
	s := script{n, n.addPod(300), n.addPod(301)}
	for _, c := range []struct {
		name string
		test func(*testing.T)
	}{
		{"TCP", s.testTCP}, {"long-lived", s.testLongLived}, {"ICMP", s.testICMP}, {"drops", s.testDrops},
		{"unanswered", s.testUnanswered},
		{"overload", s.testOverload}, {"reader", s.testReader}, {"verdicts", s.testVerdicts},
	} {
		n.flowEvents(forever)
		t.Run(c.name, c.test)
	}
}

func (s script) testTCP(t *testing.T) {
	const retransmitted, reused, rejected, abandoned, old, late = 40001, 40002, 40003, 40004, 40005, 40006
	for range 3 {
		s.segment(s.client, retransmitted, tcpSYN, 7)
	}
	closed := func(port uint16, sequence uint32) {
		s.handshake(port, sequence)
		s.segment(s.server, port, tcpFIN|tcpACK, 2)
		s.segment(s.client, port, tcpFIN|tcpACK, sequence+1)
		s.segment(s.server, port, tcpACK, 3)
	}
	closed(reused, 100)
	closed(reused, 200)
	s.segment(s.client, rejected, tcpSYN, 7)
	s.segment(s.server, rejected, tcpRST|tcpACK, 0)
	s.handshake(abandoned, 100)
	s.handshake(abandoned, 200)
	s.segment(s.server, old, tcpACK, 5)
	closed(late, 100)
	s.segment(s.server, late, tcpACK, 3)

	all := s.n.allFlowEvents(t)
	s.expect(t, all, retransmitted, "opened closed", 3, 0)
	s.expect(t, all, reused, fullLifecycle+" "+fullLifecycle, 6, 6)
	s.expect(t, all, rejected, "opened reset", 1, 1)
	s.expect(t, all, abandoned, fullLifecycle+" "+fullLifecycle, 4, 2)
	s.expect(t, all, old, "updated closed", 0, 1)
	s.expect(t, all, late, fullLifecycle+" updated", 3, 4)
	reset := all[slices.IndexFunc(all, func(e datapath.FlowEvent) bool {
		return e.Kind == datapath.FlowReset && e.Ingress
	})]
	if reset.Flags != tcpSYN || reset.ReplyFlags != tcpRST|tcpACK {
		t.Errorf("the rejected connection has the flags %#x and %#x", reset.Flags, reset.ReplyFlags)
	}
}

// testUnanswered has a client that gives up before it retransmits its SYN.
func (s script) testUnanswered(t *testing.T) {
	const port = 40030
	s.segment(s.client, port, tcpSYN, 7)
	for _, step := range []struct {
		after   time.Duration
		kinds   string
		packets uint64
	}{{10 * time.Second, "opened updated", 1}, {20 * time.Second, "", 0}, {forever, "closed", 0}} {
		all, _ := s.n.flowEvents(step.after)
		s.expect(t, all, port, step.kinds, step.packets, 0)
		for _, e := range all {
			if e.Source.Port() == port && e.Overdue != (e.Kind == datapath.FlowClosed) {
				t.Errorf("kind %d has Overdue %t", e.Kind, e.Overdue)
			}
		}
	}
}

// testLongLived also restarts the agent, which must neither lose nor repeat counts.
func (s script) testLongLived(t *testing.T) {
	const port = 40010
	s.handshake(port, 1)
	all, _ := s.n.flowEvents(time.Minute)
	s.expect(t, all, port, "opened established updated", 2, 1)
	all, _ = s.n.flowEvents(time.Minute)
	s.expect(t, all, port, "", 0, 0)
	for range 10 {
		s.segment(s.client, port, tcpACK, 2)
	}
	s.n.restart()
	s.n.resync(s.client, s.server)
	s.segment(s.server, port, tcpRST, 2)
	all = s.n.allFlowEvents(t)
	s.expect(t, all, port, "reset", 10, 1)
	if want := (datapath.FlowCounts{Packets: 12, Bytes: 480, ReplyPackets: 2, ReplyBytes: 80}); len(all) == 0 ||
		all[0].Total != want {
		t.Errorf("the total is not %+v:\n%s", want, all)
	}
}

func (s script) testICMP(t *testing.T) {
	send := func(from, to *pod, kind, code byte) {
		frame := s.frame(from, to, unix.IPPROTO_ICMP, uint16(kind)<<8|uint16(code), 0).bytes()
		binary.BigEndian.PutUint16(frame[34+4:], 77)
		s.run(from, frame)
	}
	for range 2 {
		send(s.client, s.server, 8, 0)
		send(s.server, s.client, 0, 0)
	}
	send(s.client, s.server, 3, 4)
	all := s.n.allFlowEvents(t)
	all.expectCounts(t, s.end(unix.IPPROTO_ICMP, 77, 77), fullLifecycle, datapath.FlowCounts{
		Packets: 2, Bytes: 80, ReplyPackets: 2, ReplyBytes: 80,
	})
	all.expect(t, s.end(unix.IPPROTO_ICMP, 0, 0), "opened closed")
	for _, e := range all {
		if got := [2]uint8{e.ICMPType, e.ICMPCode}; got != map[uint16][2]uint8{77: {8, 0}, 0: {3, 4}}[e.Source.Port()] {
			t.Errorf("%s has the type and code %d", endOf(e), got)
		}
	}
}

func (s script) testDrops(t *testing.T) {
	spoofed := s.frame(s.client, s.server, unix.IPPROTO_UDP, 5000, 6000)
	spoofed.src = s.n.inRange(99)
	s.run(s.client, spoofed.bytes())
	other := spoofed
	other.etherType = 0x88b5
	s.run(s.client, other.bytes())
	all := s.n.allFlowEvents(t)
	end := s.end(unix.IPPROTO_UDP, 5000, 6000)
	end.source = netip.AddrPortFrom(spoofed.src, 5000)
	all.expectCounts(t, end, "dropped", datapath.FlowCounts{Packets: 1, Bytes: 40})
	all.expect(t, flowEnd{from: s.client.row.Identity}, "dropped")
	if len(all) != 2 || all[0].Reason != datapath.DropSpoofedAddress || all[1].Reason != datapath.DropNotIP {
		t.Errorf("the drops are:\n%s", all)
	}

	// Each second of the flood has its own limit.
	const sent = 5000
	began := time.Now()
	s.flood(t, spoofed, sent)
	s.run(s.client, other.bytes())
	most := 1000*(int(time.Since(began).Seconds())+2) + 1
	all, lost := s.n.flowEvents(0)
	if len(all)+int(lost) != sent+1 || len(all) > most || all[len(all)-1].Reason != datapath.DropNotIP {
		t.Errorf("of %d drops and one for another reason, %d are reported and %d lost; the limit is %d",
			sent, len(all), lost, most)
	}
}

// testOverload fills the ring and the table. Each end of a flow is opened and closed,
// and all four events must be delivered or counted.
func (s script) testOverload(t *testing.T) {
	const flows = 12000
	s.flood(t, s.frame(s.client, s.server, unix.IPPROTO_UDP, 0, 1999), flows)
	all, lost := s.n.flowEvents(forever)
	// A sweep adds an update to a flow whose first event was lost.
	all = slices.DeleteFunc(all, func(e datapath.FlowEvent) bool { return e.Kind == datapath.FlowUpdated })
	if len(all)+int(lost) != 4*flows || lost == 0 {
		t.Errorf("%d events are delivered and %d lost, want %d in all", len(all), lost, 4*flows)
	}
}

func (s script) testReader(t *testing.T) {
	s.segment(s.client, 40020, tcpSYN, 1)
	ctx, cancel := context.WithTimeout(t.Context(), packetTimeout)
	defer cancel()
	var all flowEvents
	must(t, s.n.dp.ReadFlows(ctx, func(events []datapath.FlowEvent, _ uint64) {
		if s.n.dp.ReadFlows(ctx, nil) == nil {
			t.Error("a second reader is accepted")
		}
		all = append(all, events...)
		switch len(all) {
		case 2:
			s.segment(s.server, 40020, tcpRST, 1) // for a later poll
		case 4:
			cancel()
		}
	}))
	s.expect(t, all, 40020, "opened reset", 1, 1)
}

// rule gives the server a policy for ingress, enforced or audited.
func (s script) rule(t *testing.T, audit bool, rules ...policy.Rule) {
	spec := policy.Spec{Isolates: [2]bool{policy.Ingress: true}, Rules: rules}
	end := &policy.End{Kind: policy.Pod}
	set := policy.Compile([]*policy.Policy{{Tier: policy.Network, Specs: []policy.Spec{spec}}},
		end, nil)
	kernel := s.n.dp.Policies()
	subject := datapath.Subject{Endpoint: s.server.row, Set: set.ID, Proxied: true}
	if audit {
		subject.Set = policy.NoSet
		subject.Audited = set.ID
	}
	s.n.ns.do(t, func() {
		must(t, kernel.Open())
		must(t, kernel.PutSet(set))
		must(t, kernel.PutIdentity(s.client.row.Identity, policy.NewIndex(set.Peers).Of(end), nil))
		must(t, kernel.Move(subject))
	})
}

func (s script) testVerdicts(t *testing.T) {
	const denied, audited, cut, proxied = 40030, 40031, 40032, 40033
	s.rule(t, true)
	s.segment(s.client, audited, tcpSYN, 1)
	s.handshake(audited, 1)
	s.handshake(cut, 1)
	s.rule(t, false)
	for _, sequence := range []uint32{1, 1, 1, 2} {
		s.segment(s.client, denied, tcpSYN, sequence)
		s.segment(s.server, cut, tcpACK, 2)
	}
	s.run(s.server, s.frame(s.server, s.client, unix.IPPROTO_UDP, 5000, 4000).bytes())
	s.rule(t, false, policy.Rule{
		Direction: policy.Ingress, Peers: []policy.Peer{{Kind: policy.Pod}},
		Ports: []policy.Port{{Protocol: policy.TCP, First: 80, Last: 80}},
		L7:    &policy.L7{HTTP: []policy.HTTP{{}}},
	})
	s.segment(s.client, proxied, tcpSYN, 1)
	s.segment(s.client, proxied, tcpACK, 2)

	all := s.n.allFlowEvents(t)
	at := func(port uint16) flowEnd { return s.end(unix.IPPROTO_TCP, port, 80).arrived() }
	all.expect(t, at(denied), "denied denied") // one for each attempt
	all.expectCounts(t, at(audited), "audited "+fullLifecycle, datapath.FlowCounts{
		Packets: 3, Bytes: 120, ReplyPackets: 1, ReplyBytes: 40,
	})
	all.expect(t, at(cut), "audited opened established denied closed")
	redirected := at(proxied)
	redirected.redirected = true
	all.expectCounts(t, redirected, "allowed opened closed", datapath.FlowCounts{Packets: 2, Bytes: 80})
	// No policy applies to the server's egress.
	all.expect(t, flowEnd{
		protocol: unix.IPPROTO_UDP, source: netip.AddrPortFrom(s.server.addr(), 5000),
		destination: netip.AddrPortFrom(s.client.addr(), 4000),
		from:        s.server.row.Identity, to: s.client.row.Identity,
	}, "opened closed")
}
