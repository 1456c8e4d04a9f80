// Package blackhole gives tests a loopback server that can die as a node does: its
// packets vanish, and nothing is refused or reset.
package blackhole

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Listener is a TCP listener whose sockets can be cut off.
type Listener struct {
	net.Listener
	t testing.TB

	mu    sync.Mutex
	conns []syscall.Conn
	cut   bool
}

// Listen returns a listener that closes with the test.
func Listen(t testing.TB) *Listener {
	// A Multipath TCP socket, which is Go's default, takes no filter.
	var config net.ListenConfig
	config.SetMultipathTCP(false)
	inner, err := config.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { inner.Close() })
	return &Listener{Listener: inner, t: t}
}

// AddrPort returns the listener's address.
func (l *Listener) AddrPort() netip.AddrPort { return netip.MustParseAddrPort(l.Addr().String()) }

// Accept implements net.Listener.
func (l *Listener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.conns = append(l.conns, conn.(syscall.Conn))
	if l.cut {
		err = filter(conn.(syscall.Conn), true)
	}
	return conn, err
}

// Cut drops all packets to the listener and its connections.
func (l *Listener) Cut() { l.set(true, true) }

// Restore undoes Cut.
func (l *Listener) Restore() { l.set(false, false) }

// CutConns drops only the packets of the connections that have been accepted.
func (l *Listener) CutConns() { l.set(false, true) }

func (l *Listener) set(listener, conns bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cut = listener

	// A filter drops only incoming packets. Data that is not yet acknowledged would be sent
	// again and again, and that shows a sign of life which no dead node gives.
	for conns && slices.ContainsFunc(l.conns, awaitsAck) && l.t.Context().Err() == nil {
		time.Sleep(time.Millisecond)
	}

	err := filter(l.Listener.(syscall.Conn), listener)
	for _, conn := range l.conns {
		err = errors.Join(err, filter(conn, conns))
	}

	if errors.Is(err, unix.EPERM) {
		l.t.Skip("this kernel lets only root filter a TCP socket")
	}
	if err != nil {
		l.t.Fatal(err)
	}
}

func awaitsAck(conn syscall.Conn) (waits bool) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return false
	}

	_ = raw.Control(func(fd uintptr) { // It fails if the connection is closed.
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		waits = err == nil && info.Unacked > 0
	})
	return waits
}

func filter(conn syscall.Conn, drop bool) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}

	keep := unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}
	if !drop {
		keep.K = ^uint32(0)
	}

	_ = raw.Control(func(fd uintptr) { // It fails if the connection is closed.
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: 1, Filter: &keep})
	})
	return err
}
