package datapath

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/l4"
	"causeway/lb"
)

// NAT_FLAG_BITS, NAT_REPLY_TIME_SHIFT and NAT_REPLY_TIME_MASK of bpf/lib/nat.h.
const natFlagBits, natHeardUnitBits, natHeardMask = 8, 30, 0x7fffff

// resetWaits holds how long a client has to confirm each attempt.
var resetWaits = []time.Duration{
	50 * time.Millisecond, 150 * time.Millisecond, 300 * time.Millisecond, 600 * time.Millisecond,
}

// ResetExternal resets the TCP connections that are translated in packets and that
// the rule selects, and returns their backends: those at node ports and external IPs,
// and those of pods without local sockets. It may take a second. It acts on the
// calling thread's network namespace.
func (d *Datapath) ResetExternal(
	ctx context.Context, rule ResetRule,
) (backends []netip.Addr, err error) {
	nat := natTable{&d.nat}
	open, err := nat.stalled(rule)
	for _, c := range open {
		backends = append(backends, c.reply.Src.addr())
	}
	return backends, errors.Join(err, nat.resetClients(ctx, open))
}

// resetClients sends RSTs to the clients of open connections.
//
// A client accepts only an RST with the sequence number that it expects next
// (RFC 5961), which the programs record from its ACKs. Each RST is followed by a
// keepalive probe. A client that was reset replies with an RST of its own, which
// closes the NAT entry. Any other replies with an ACK, which corrects the recorded
// number for the next attempt.
func (n natTable) resetClients(ctx context.Context, open []natConnection) (err error) {
	var sender segmentSender
	defer sender.close()
	for attempt, wait := range resetWaits {
		open = slices.DeleteFunc(open, func(c natConnection) bool {
			segments, link := n.resetSegments(c)
			if attempt%2 == 1 {
				link = 0 // No route may lead back by the interface that the client uses.
			}
			for _, s := range segments {
				if failed := sender.send(s, link); failed != nil {
					err = failed
				}
			}
			return len(segments) == 0
		})
		if len(open) == 0 {
			break
		}

		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return err
		}
	}

	// A stateful firewall drops the probe once it has seen the RST.
	for _, c := range open {
		err = errors.Join(err, n.close(c))
	}
	return err
}

// natTable finds and closes the NAT entries of external connections.
type natTable struct {
	t *connEntries[bpfNatTuple, bpfNat]
}

// natConnection holds the keys of a connection's two entries in the NAT map.
type natConnection struct{ client, reply bpfNatTuple }

// stalled returns the established connections to reset. For unanswered ones it
// only closes the entries, so that the client's next SYN gets another backend.
func (n natTable) stalled(rule ResetRule) (stalled []natConnection, err error) {
	var closeErr error
	for key, entry := range n.t.scan(&err) {
		frontend, ok := frontendOfReplies(key, entry)
		if !ok || entry.has(bpfNatStateNAT_RESET|bpfNatStateNAT_BACKEND_CLOSED) {
			continue
		}
		since, due := rule(frontend, key.source())
		c := natConnection{client: entry.To.reversed(), reply: key}
		switch {
		case !due:
		case !entry.has(bpfNatStateNAT_ANSWERED):
			closeErr = n.close(c)
		case entry.idleTime(uptime()) >= time.Since(since):
			stalled = append(stalled, c)
		}
	}
	return stalled, errors.Join(err, closeErr)
}

// frontendOfReplies returns the address that the client of a reverse TCP entry has
// connected to. The result is no frontend for an external client's forward entry, nor for
// a moved socket, which is reset as a socket. Rules reject such addresses.
func frontendOfReplies(key bpfNatTuple, entry bpfNat) (_ lb.FrontendKey, ok bool) {
	outside := key.Cluster == uint8(bpfNatSpaceNAT_EXTERNAL)
	if key.Protocol != unix.IPPROTO_TCP || (!outside && key.Cluster != uint8(bpfNatSpaceNAT_POD_REPLIES)) ||
		entry.has(bpfNatStateNAT_DELEGATED) {
		return lb.FrontendKey{}, false
	}
	return lb.FrontendKey{Address: entry.To.Src.addr(), Port: toBE16(entry.To.Sport), Protocol: l4.TCP, Outside: outside}, true
}

func (n bpfNat) has(flags bpfNatState) bool { return n.State&uint32(flags) != 0 }

// idleTime returns the time since the backend's last packet, rounded up by at
// most a second.
func (n bpfNat) idleTime(now time.Duration) time.Duration {
	units := (uint32(now>>natHeardUnitBits) - n.State>>natFlagBits) & natHeardMask
	return time.Duration(units)<<natHeardUnitBits + now&(1<<natHeardUnitBits-1)
}

func (t bpfNatTuple) source() netip.AddrPort {
	return netip.AddrPortFrom(t.Src.addr(), toBE16(t.Sport))
}

func (t bpfNatTuple) destination() netip.AddrPort {
	return netip.AddrPortFrom(t.Dst.addr(), toBE16(t.Dport))
}

func (t bpfNatTuple) reversed() bpfNatTuple {
	t.Src, t.Dst, t.Sport, t.Dport = t.Dst, t.Src, t.Dport, t.Sport
	return t
}

// lookup returns a connection's entries, unless it was reset or they were
// evicted or reused.
func (n natTable) lookup(c natConnection) (client, answers bpfNat, ok bool) {
	client, hasClient, _ := n.t.get(c.client)
	answers, hasAnswers, _ := n.t.get(c.reply)
	return client, answers, hasClient && hasAnswers && client.To == c.reply.reversed() &&
		answers.To == c.client.reversed() && !answers.has(bpfNatStateNAT_RESET)
}

func (n natTable) close(c natConnection) error {
	_, answers, ok := n.lookup(c)
	if !ok {
		return nil
	}
	answers.State |= uint32(bpfNatStateNAT_RESET)
	return n.t.replace(c.reply, answers)
}

// resetSegments returns the segments to send to a client, and the interface
// that its packets arrive on. It returns nothing once the client has confirmed
// the reset.
func (n natTable) resetSegments(c natConnection) (segments []tcpSegment, link uint32) {
	client, answers, ok := n.lookup(c)
	if !ok {
		return nil, 0
	}

	numbers := binary.NativeEndian.AppendUint64(nil, client.Seen)
	sent := binary.BigEndian.Uint32(numbers)
	expected := binary.BigEndian.Uint32(numbers[4:])
	from := answers.To.source()
	to := answers.To.destination()
	return []tcpSegment{
		{from: from, to: to, seq: expected, flags: tcpRST},
		{from: from, to: to, seq: expected - 1, ack: sent, flags: tcpACK},
	}, answers.Backend
}

// TCP flags.
const tcpSYN, tcpRST, tcpACK = 0x02, 0x04, 0x10

// tcpSegment is a TCP segment without data.
type tcpSegment struct {
	from, to netip.AddrPort
	seq, ack uint32
	flags    uint8
}

// packet returns the segment with its IP header. The kernel fills in IPv4's ID and
// header checksum.
func (s tcpSegment) packet() []byte {
	const tcpLen, hops = 20, 64
	tcp := make([]byte, tcpLen)
	binary.BigEndian.PutUint16(tcp, s.from.Port())
	binary.BigEndian.PutUint16(tcp[2:], s.to.Port())
	binary.BigEndian.PutUint32(tcp[4:], s.seq)
	binary.BigEndian.PutUint32(tcp[8:], s.ack)
	tcp[12], tcp[13] = tcpLen/4<<4, s.flags
	addresses := append(s.from.Addr().AsSlice(), s.to.Addr().AsSlice()...)

	// Both families' pseudo-headers have the same sum.
	binary.BigEndian.PutUint16(tcp[16:],
		onesComplement(slices.Concat(addresses, []byte{0, unix.IPPROTO_TCP, 0, tcpLen}, tcp)))
	if s.to.Addr().Is4() {
		return slices.Concat([]byte{0x45, 0, 0, 20 + tcpLen, 0, 0, 0x40, 0, hops, unix.IPPROTO_TCP, 0, 0},
			addresses, tcp)
	}
	return slices.Concat([]byte{0x60, 0, 0, 0, 0, tcpLen, unix.IPPROTO_TCP, hops}, addresses, tcp)
}

// answerTag is REPLY_TAG of bpf/lib/nat_reply.h. It exempts a packet from the
// node's egress policy, like the backend's own responses.
const answerTag = 0xca000001

// segmentSender sends segments from any address, through raw sockets that it opens
// on demand.
type segmentSender struct{ sockets map[int]int }

// send routes a segment by its source and destination, and by link unless that is 0.
// It fails only if it has no socket: an unreachable client is not this node's fault.
func (s *segmentSender) send(segment tcpSegment, link uint32) error {
	from := segment.from.Addr()
	to := segment.to.Addr()
	family := unix.AF_INET6
	address := unix.Sockaddr(&unix.SockaddrInet6{Addr: to.As16()})
	route := unix.PktInfo6(&unix.Inet6Pktinfo{Addr: from.As16(), Ifindex: link})
	if to.Is4() {
		family, address = unix.AF_INET, &unix.SockaddrInet4{Addr: to.As4()}
		route = unix.PktInfo4(&unix.Inet4Pktinfo{Spec_dst: from.As4(), Ifindex: int32(link)})
	}

	fd, err := s.socket(family)
	if err != nil {
		return fmt.Errorf("open a raw socket to reset external clients: %w", err)
	}
	_ = unix.Sendmsg(fd, segment.packet(), route, address, 0)
	return nil
}

func (s *segmentSender) socket(family int) (int, error) {
	if fd, ok := s.sockets[family]; ok {
		return fd, nil
	}

	// Non-blocking, so that packets queued for an unresolved neighbor cannot stop it.
	fd, err := unix.Socket(family, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.IPPROTO_RAW)
	if err != nil {
		return 0, err
	}

	tag := uint32(answerTag)
	err = errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PRIORITY, int(int32(tag))),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, 16<<20),
	)
	if family == unix.AF_INET6 {
		err = errors.Join(err, unix.SetsockoptInt(fd, unix.SOL_IPV6, unix.IPV6_FREEBIND, 1))
	}

	if err != nil {
		unix.Close(fd)
		return 0, err
	}

	if s.sockets == nil {
		s.sockets = map[int]int{}
	}
	s.sockets[family] = fd
	return fd, nil
}

func (s *segmentSender) close() {
	for _, fd := range s.sockets {
		unix.Close(fd)
	}
}
