package gossip

import (
	"bytes"
	"errors"
	"fmt"
	stdlog "log"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"causeway/internal/wait"
)

const (
	// maxUDPPayload is an upper bound on a UDP payload, in bytes.
	maxUDPPayload = 1 << 16
	// receiveBuffer is the socket's receive buffer size, in bytes. It absorbs
	// bursts while the node is busy.
	receiveBuffer = 2 << 20
	// minBackoff and maxBackoff bound the backoff after a failed read or
	// accept, whose cause may persist.
	minBackoff, maxBackoff = 5 * time.Millisecond, time.Second
)

// socket is a memberlist transport on a UDP and TCP port. It reads into one
// buffer and copies only the bytes received. memberlist's own transport
// allocates 64 KiB per packet, which would be most of an idle agent's garbage.
type socket struct {
	at      netip.AddrPort
	udp     packetConn
	tcp     net.Listener
	respond respondFunc
	dialer  *net.Dialer
	packets chan *memberlist.Packet
	streams chan net.Conn
	log     *stdlog.Logger
	done    chan struct{}
	once    sync.Once
	wg      sync.WaitGroup
}

// packetConn is the subset of [net.UDPConn] that a socket uses.
type packetConn interface {
	ReadFromUDPAddrPort([]byte) (int, netip.AddrPort, error)
	WriteToUDPAddrPort([]byte, netip.AddrPort) (int, error)
	Close() error
}

// respondFunc returns the response to a packet, if any, and whether it has
// consumed the packet, which memberlist then does not see. It may modify the
// packet.
type respondFunc func(packet []byte, from netip.Addr) (response []byte, taken bool)

// listenAt opens the port at an address of this node.
func listenAt(at netip.AddrPort, respond respondFunc, dialer *net.Dialer, log *stdlog.Logger) (*socket, error) {
	tcp, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(at))
	if err != nil {
		return nil, err
	}
	udp, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
	if err != nil {
		return nil, errors.Join(err, tcp.Close())
	}
	if err := udp.SetReadBuffer(receiveBuffer); err != nil {
		return nil, errors.Join(err, tcp.Close(), udp.Close())
	}
	return newSocket(at, udp, tcp, respond, dialer, log), nil
}

func newSocket(
	at netip.AddrPort, udp packetConn, tcp net.Listener, respond respondFunc, dialer *net.Dialer, log *stdlog.Logger,
) *socket {
	s := &socket{
		at: at, udp: udp, tcp: tcp, respond: respond, dialer: dialer, log: log,
		packets: make(chan *memberlist.Packet), streams: make(chan net.Conn), done: make(chan struct{}),
	}
	s.wg.Go(s.readPackets)
	s.wg.Go(s.acceptStreams)
	return s
}

func (s *socket) readPackets() {
	buf := make([]byte, maxUDPPayload)
	s.untilClosed("reading packets", func() error {
		n, from, err := s.udp.ReadFromUDPAddrPort(buf)
		if err != nil {
			return err
		}
		at := time.Now()
		if response, taken := s.respond(buf[:n], from.Addr().Unmap()); taken {
			if response != nil {
				_, _ = s.udp.WriteToUDPAddrPort(response, from) // equivalent to packet loss
			}
			return nil
		}
		if n == 0 {
			return nil
		}
		select {
		case s.packets <- &memberlist.Packet{
			Buf: bytes.Clone(buf[:n]), From: net.UDPAddrFromAddrPort(from), Timestamp: at,
		}:
		case <-s.done:
		}
		return nil
	})
}

func (s *socket) acceptStreams() {
	s.untilClosed("accepting connections", func() error {
		conn, err := s.tcp.Accept()
		if err != nil {
			return err
		}
		select {
		case s.streams <- conn:
		case <-s.done:
			_ = conn.Close()
		}
		return nil
	})
}

// untilClosed repeats step until Shutdown, with exponential backoff after
// failures.
func (s *socket) untilClosed(activity string, step func() error) {
	pauses := wait.NewBackoff(minBackoff, maxBackoff)
	for {
		err := step()
		select {
		case <-s.done:
			return
		default:
		}
		if err == nil {
			pauses.Reset()
			continue
		}
		pause := pauses.NextBackOff()
		s.log.Printf("[ERR] %s at %s failed, retrying in %v: %v", activity, s.at, pause, err)
		if !wait.SleepUnless(s.done, pause) {
			return
		}
	}
}

// The methods below implement memberlist.Transport.

// FinalAdvertiseAddr returns the address advertised to other members.
func (s *socket) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return s.at.Addr().AsSlice(), int(s.at.Port()), nil
}

// PacketCh returns the channel of incoming memberlist packets.
func (s *socket) PacketCh() <-chan *memberlist.Packet { return s.packets }

// StreamCh returns the channel of incoming connections.
func (s *socket) StreamCh() <-chan net.Conn { return s.streams }

// WriteTo sends a packet to ADDRESS:PORT and returns the send time.
func (s *socket) WriteTo(b []byte, address string) (time.Time, error) {
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return time.Time{}, fmt.Errorf("sending a packet: %w", err)
	}
	_, err = s.udp.WriteToUDPAddrPort(b, netip.AddrPortFrom(to.Addr().Unmap(), to.Port()))
	return time.Now(), err
}

// DialTimeout connects to ADDRESS:PORT.
func (s *socket) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	dialer := *s.dialer
	dialer.Timeout = timeout
	return dialer.Dial("tcp", address)
}

// Shutdown closes the sockets and drops any unread packets and connections.
func (s *socket) Shutdown() (err error) {
	s.once.Do(func() {
		close(s.done)
		err = errors.Join(s.udp.Close(), s.tcp.Close())
		s.wg.Wait()
	})
	return err
}
