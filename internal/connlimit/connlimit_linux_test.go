package connlimit

import (
	"io"
	"net"
	"sync"
	"testing"
	"time"
)

// serveEcho returns the address of a server that repeats what it reads.
func serveEcho(t *testing.T, limit int) string {
	raw, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := Listener(raw, limit)

	var serving sync.WaitGroup
	t.Cleanup(func() {
		l.Close()
		serving.Wait()
	})
	serving.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			serving.Go(func() {
				defer conn.Close()
				io.Copy(conn, conn)
			})
		}
	})
	return l.Addr().String()
}

// served counts the connections that the server responds on.
func served(conns []net.Conn) (n int) {
	for _, conn := range conns {
		conn.SetDeadline(time.Now().Add(10 * time.Second))
		conn.Write([]byte("?"))
		if _, err := conn.Read(make([]byte, 1)); err == nil {
			n++
		}
	}
	return n
}

func TestOneSourceCannotKeepOthersOut(t *testing.T) {
	const limit = 8
	address := serveEcho(t, limit)
	open := func(source string, n int) (conns []net.Conn) {
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(source)}}
		for range n {
			conn, err := dialer.Dial("tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { conn.Close() })
			conns = append(conns, conn)
		}
		return conns
	}

	greedy := open("127.0.1.1", 2*limit)
	if n := served(greedy); n != limit {
		t.Errorf("alone, a source has %d connections, want %d", n, limit)
	}

	modest := open("127.0.1.2", 2)
	greedy = append(greedy, open("127.0.1.1", limit)...)
	if m, g := served(modest), served(greedy); m != 2 || g != limit-2 {
		t.Errorf("a second source has %d of its 2 connections, and the first %d", m, g)
	}
	if served(greedy[:1]) != 1 {
		t.Error("the oldest connection was closed")
	}
}
