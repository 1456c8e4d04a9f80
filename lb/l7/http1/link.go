package http1

import (
	"io"
	"net"
	"os"
	"syscall"

	"causeway/lb/l7/exchange"
)

// link is a connection that is waited for without holding a buffer.
type link struct {
	conn net.Conn
	raw  syscall.RawConn // nil: it is no socket, as in tests, and reads block
}

func newLink(c net.Conn) link {
	l := link{conn: c}
	if s, ok := c.(syscall.Conn); ok {
		l.raw, _ = s.SyscallConn()
	}
	return l
}

const noFD = ^uintptr(0)

// loop calls f when there may be something to read, at first at once, until that returns true. It may return false only
// when a read has found nothing, or before anything can have come. After a read that has found less than it could take it may, too, if somebody
// looks again before long: the poller tells of a connection's end once only, maybe together with the data before it.
func (l *link) loop(f func(fd uintptr) bool) error {
	if l.raw != nil {
		return l.raw.Read(f)
	}
	for !f(noFD) {
	}
	return nil
}

// errAgain: there is nothing to read now.
var errAgain error = syscall.EAGAIN

// tryRead reads what is there, in loop's f.
func (l *link) tryRead(fd uintptr, p []byte) (int, error) {
	if fd == noFD {
		return l.conn.Read(p)
	}
	for {
		n, err := exchange.Receive(fd, p, syscall.MSG_DONTWAIT)
		switch {
		case n > 0:
			return n, nil
		case err == 0:
			return 0, io.EOF
		case err == syscall.EAGAIN:
			return 0, errAgain
		case err != syscall.EINTR:
			return 0, os.NewSyscallError("recv", err)
		}
	}
}

// quiet: the other side has neither sent anything nor closed, as far as that can be seen without waiting.
func quiet(fd uintptr) bool {
	if fd == noFD {
		return true
	}
	var one [1]byte
	for {
		_, err := exchange.Receive(fd, one[:], syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
		if err != syscall.EINTR {
			return err == syscall.EAGAIN
		}
	}
}

// writeAt writes all of p. With a descriptor, which is only good in a loop's f, it is tried without Go's poller first.
func (l *link) writeAt(fd uintptr, p []byte) (int, error) {
	sent := 0
	if fd != noFD {
		n, _ := exchange.Send(fd, p)
		if sent = max(n, 0); sent == len(p) {
			return sent, nil
		}
	}
	n, err := l.conn.Write(p[sent:]) // It waits for room, and says what is wrong.
	return sent + n, err
}

// hard makes the connection end by a reset when it is closed, so that the other side can't take what it has got for the whole.
func (l *link) hard() {
	if c, ok := l.conn.(*net.TCPConn); ok {
		c.SetLinger(0)
	}
}
