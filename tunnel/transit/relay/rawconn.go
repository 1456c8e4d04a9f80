package relay

import (
	"io"
	"net"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// rawConn is a TCP connection whose system calls bypass Go's scheduler, like
// those of a socket.
type rawConn struct {
	net.Conn
	raw syscall.RawConn
}

// unscheduled wraps a *net.TCPConn.
func unscheduled(conn net.Conn) net.Conn {
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		return conn
	}
	return &rawConn{conn, raw}
}

func (c *rawConn) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	n, err := transfer(c.raw.Read, unix.SYS_READ, "read", b)
	if n == 0 && err == nil {
		return 0, io.EOF
	}
	return n, err
}

func (c *rawConn) Write(b []byte) (written int, err error) {
	for n := 0; written < len(b) && err == nil; written += n {
		n, err = transfer(c.raw.Write, unix.SYS_WRITE, "write", b[written:])
	}
	return written, err
}

// transfer makes one successful read or write, waiting through wait.
func transfer(wait func(func(uintptr) bool) error, call uintptr, name string, b []byte) (int, error) {
	var n uintptr
	var errno unix.Errno
	err := wait(func(fd uintptr) bool {
		n, _, errno = unix.RawSyscall(call, fd, uintptr(unsafe.Pointer(&b[0])), uintptr(len(b)))
		return errno != unix.EAGAIN
	})
	switch {
	case err != nil:
		return 0, err
	case errno != 0:
		return 0, os.NewSyscallError(name, errno)
	}
	return int(n), nil
}
