package etcd

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"causeway/kvstore"
)

func TestDialerMakesBothSidesSendSmallSegments(t *testing.T) {
	for _, at := range []string{"127.0.0.1:0", "[::1]:0"} {
		listener, err := net.Listen("tcp", at)
		if err != nil {
			t.Fatal(err)
		}
		defer listener.Close()
		conn, err := NewDialer().DialContext(t.Context(), "tcp", listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		accepted, err := listener.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer accepted.Close()
		for _, c := range []net.Conn{conn, accepted} {
			if size := maxSegment(t, c); size > segmentSize {
				t.Errorf("%s sends segments of %d bytes to %s", c.LocalAddr(), size, c.RemoteAddr())
			}
		}
	}
}

func maxSegment(t *testing.T, c net.Conn) (size int) {
	t.Helper()
	raw, err := c.(*net.TCPConn).SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) {
			size, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG)
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	return size
}

// Every agent receives every change of every cluster, so receiving must not
// cause writes.
func TestWatchingSendsNothing(t *testing.T) {
	server := startProcess(t)
	writes := new(atomic.Int64)
	store := server.dial(t, func(c *Config) {
		c.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			conn, err := NewDialer().DialContext(ctx, "tcp", address)
			return countingConn{conn, writes}, err
		}
	})
	w := follow(t, store, kvstore.Prefix)
	w.next()
	writer := server.dial(t, nil)
	before := writes.Load()
	const events = 200
	for i := range events {
		must(t, writer.Put(t.Context(), kvstore.Prefix+"a", fmt.Append(nil, i)))
		w.next()
	}
	if sent := writes.Load() - before; sent > events/4 { // allow for health checks
		t.Errorf("for %d events the watching client wrote %d times to its connection", events, sent)
	}
}

// countingConn counts writes.
type countingConn struct {
	net.Conn
	writes *atomic.Int64
}

func (c countingConn) Write(b []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(b)
}
