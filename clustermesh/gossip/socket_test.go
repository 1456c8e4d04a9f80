package gossip

import (
	"bytes"
	"errors"
	"io"
	stdlog "log"
	"net"
	"net/netip"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	testport "causeway/internal/dev/testenv/port"
)

func openSocket(t *testing.T, at string) *socket {
	t.Helper()
	address := netip.MustParseAddr(at)
	s, err := listenAt(netip.AddrPortFrom(address, testport.Claim(t)), takeNothing, &net.Dialer{},
		stdlog.New(io.Discard, "", 0))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Shutdown(); err != nil {
			t.Error(err)
		}
	})
	return s
}

func takeNothing([]byte, netip.Addr) ([]byte, bool) { return nil, false }

// TestSocket sends packets and opens a connection on real sockets, with IPv4
// and IPv6.
func TestSocket(t *testing.T) {
	for _, at := range []string{"127.0.0.1", "::1"} {
		a := openSocket(t, at)
		b := openSocket(t, at)
		// The second packet must not overwrite the first, which has not been
		// read yet.
		first := strings.Repeat("first", 200)
		second := "second"
		for _, text := range []string{first, second} {
			if _, err := a.WriteTo([]byte(text), b.at.String()); err != nil {
				t.Fatal(err)
			}
		}
		one, two := <-b.PacketCh(), <-b.PacketCh()
		if string(one.Buf) != first || string(two.Buf) != second || one.From.String() != a.at.String() ||
			one.Timestamp.IsZero() {
			t.Errorf("%s: got %.20q… and %q from %v", at, one.Buf, two.Buf, one.From)
		}
		conn, err := a.DialTimeout(b.at.String(), 10*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		_ = (<-b.StreamCh()).Close()
		_ = conn.Close()
	}
}

// The configured dialer must be used, because it tolerates path MTU black holes.
func TestSocketUsesItsDialer(t *testing.T) {
	a := openSocket(t, "127.0.0.1")
	b := openSocket(t, "127.0.0.1")
	used := false
	a.dialer = &net.Dialer{Control: func(string, string, syscall.RawConn) error { used = true; return nil }}
	conn, err := a.DialTimeout(b.at.String(), 10*time.Second)
	if err != nil || !used {
		t.Fatalf("dialer used: %v, %v", used, err)
	}
	_ = (<-b.StreamCh()).Close()
	_ = conn.Close()
}

// The allocation per packet depends on its size, not on the maximum packet size.
func TestSocketMakesLittleGarbage(t *testing.T) {
	a := openSocket(t, "127.0.0.1")
	b := openSocket(t, "127.0.0.1")
	const packets = 200
	packet := bytes.Repeat([]byte{1}, 200)
	to := b.at.String()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range packets {
		if _, err := a.WriteTo(packet, to); err != nil {
			t.Fatal(err)
		}
		<-b.PacketCh()
	}
	runtime.ReadMemStats(&after)
	if each := (after.TotalAlloc - before.TotalAlloc) / packets; each > 2048 {
		t.Errorf("a packet of %d bytes leaves %d bytes of garbage", len(packet), each)
	}
}

// brokenConn counts reads, which fail until fixed is set.
type brokenConn struct {
	reads  atomic.Int64
	fixed  atomic.Bool
	closed chan struct{}
}

func (c *brokenConn) ReadFromUDPAddrPort(b []byte) (int, netip.AddrPort, error) {
	c.reads.Add(1)
	if c.fixed.CompareAndSwap(true, false) {
		return copy(b, "hello"), netip.MustParseAddrPort("192.0.2.1:7956"), nil
	}
	return 0, netip.AddrPort{}, errors.New("no buffer space available")
}

func (c *brokenConn) WriteToUDPAddrPort(b []byte, _ netip.AddrPort) (int, error) { return len(b), nil }
func (c *brokenConn) Close() error                                               { return nil }

func (c *brokenConn) Accept() (net.Conn, error) {
	<-c.closed
	return nil, net.ErrClosed
}
func (c *brokenConn) Addr() net.Addr { return nil }

// Persistent read errors must not spin a CPU, and the socket recovers when they
// end.
func TestSocketWaitsAfterAFailure(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		conn := &brokenConn{}
		streams := &brokenConn{closed: make(chan struct{})}
		s := newSocket(netip.MustParseAddrPort("192.0.2.2:7956"), conn, streams, takeNothing, &net.Dialer{},
			stdlog.New(io.Discard, "", 0))
		time.Sleep(time.Minute)
		if n := conn.reads.Load(); n < 30 || n > 100 {
			t.Errorf("read %d times in a minute in which it always failed", n)
		}
		conn.fixed.Store(true)
		if p := <-s.PacketCh(); string(p.Buf) != "hello" {
			t.Errorf("got %q", p.Buf)
		}
		close(streams.closed)
		if err := s.Shutdown(); err != nil {
			t.Error(err)
		}
	})
}
