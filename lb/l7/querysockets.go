package l7

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const maxIdleQuerySockets = 32

// querySockets reuses the UDP sockets that forward DNS queries. Tagging a new one
// takes a round trip to the thread that has CAP_NET_RAW. Reuse does not help to
// spoof responses: the datapath gives each query a random source port.
type querySockets struct {
	mu   sync.Mutex
	idle []idleSocket
}

type idleSocket struct {
	*net.UDPConn
	source netip.Addr
}

// connect returns a socket from source that is connected to peer. It calls dial if
// no idle one can be used.
func (q *querySockets) connect(
	source netip.Addr, peer netip.AddrPort, dial func() (net.Conn, error),
) (net.Conn, error) {
	if socket := q.take(source); socket != nil {
		if reconnect(socket, peer) == nil {
			return &querySocket{UDPConn: socket, pool: q, source: source, peer: peer}, nil
		}
		socket.Close()
	}
	conn, err := dial()
	if socket, ok := conn.(*net.UDPConn); ok {
		return &querySocket{UDPConn: socket, pool: q, source: source, peer: peer}, nil
	}
	return conn, err
}

func (q *querySockets) take(source netip.Addr) *net.UDPConn {
	q.mu.Lock()
	defer q.mu.Unlock()
	for i, s := range slices.Backward(q.idle) {
		if s.source == source {
			q.idle = slices.Delete(q.idle, i, i+1)
			return s.UDPConn
		}
	}
	return nil
}

func (q *querySockets) put(s idleSocket) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.idle) == maxIdleQuerySockets {
		q.idle[0].Close()
		q.idle = slices.Delete(q.idle, 0, 1)
	}
	q.idle = append(q.idle, s)
}

func (q *querySockets) closeIdle() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, s := range q.idle {
		s.Close()
	}
	q.idle = nil
}

func reconnect(socket *net.UDPConn, peer netip.AddrPort) error {
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}

	var to unix.Sockaddr
	if a := peer.Addr(); a.Is4() {
		to = &unix.SockaddrInet4{Addr: a.As4(), Port: int(peer.Port())}
	} else {
		to = &unix.SockaddrInet6{Addr: a.As16(), Port: int(peer.Port())}
	}

	closed := raw.Control(func(fd uintptr) {
		// Whatever came after the last response may fill the buffer, or be an error.
		if err = unix.Connect(int(fd), to); err == nil {
			if _, read := unix.Read(int(fd), make([]byte, 1)); read != unix.EAGAIN {
				err = errors.New("the socket is not idle")
			}
		}
	})
	return errors.Join(closed, err)
}

// querySocket is one query's use of a socket. It is not safe for concurrent use.
type querySocket struct {
	*net.UDPConn
	pool     *querySockets
	source   netip.Addr
	peer     netip.AddrPort
	answered bool
}

func (s *querySocket) RemoteAddr() net.Addr { return net.UDPAddrFromAddrPort(s.peer) }

// Read skips a datagram that raced with reconnect, which is another pod's.
func (s *querySocket) Read(b []byte) (int, error) {
	for {
		n, from, err := s.ReadFromUDPAddrPort(b)
		s.answered = err == nil
		if err != nil || from == s.peer {
			return n, err
		}
	}
}

// Close keeps the socket for another query, unless a response may still arrive.
func (s *querySocket) Close() error {
	if !s.answered || s.SetDeadline(time.Time{}) != nil {
		return s.UDPConn.Close()
	}
	s.answered = false
	s.pool.put(idleSocket{s.UDPConn, s.source})
	return nil
}
