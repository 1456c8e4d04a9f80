package transport

import (
	"io"
	"net"
	"os"
	"syscall"
	"unsafe"
)

// ErrAgain means that an operation would have to wait.
var ErrAgain error = syscall.EAGAIN

// Socket provides non-blocking I/O on a TCP connection or a [Conn] whose
// handshake is complete. Its methods take the descriptor that a callback of Raw
// is given.
type Socket struct {
	// Raw is nil if the connection is not a socket. The methods cannot be used then.
	Raw syscall.RawConn
	tls *Conn
}

// SocketOf returns the socket of conn.
func SocketOf(conn net.Conn) (s Socket) {
	switch c := conn.(type) {
	case *Conn:
		s.Raw = c.raw
		s.tls = c
	case syscall.Conn:
		s.Raw, _ = c.SyscallConn()
	}
	return s
}

// Receive reads the available data, or returns ErrAgain, io.EOF or another error.
func (s Socket) Receive(fd uintptr, p []byte) (int, error) {
	if s.tls != nil {
		return s.tls.receive(fd, p)
	}
	return receive(fd, p)
}

// Peek returns the error that Receive would, but consumes no data. On TLS it may
// drain the socket, so check Buffered before waiting for that.
func (s Socket) Peek(fd uintptr) error {
	if s.tls != nil {
		return s.tls.peek(fd)
	}
	var one [1]byte
	_, err := recv(fd, one[:], syscall.MSG_PEEK)
	return err
}

// Buffered is [Conn.Buffered], or false without TLS.
func (s Socket) Buffered() bool { return s.tls != nil && s.tls.Buffered() }

// Encrypted reports whether the connection uses TLS.
func (s Socket) Encrypted() bool { return s.tls != nil }

// Send writes as much as the socket accepts. After ErrAgain the caller must
// pass the rest of p to the connection's Write, even if that is empty.
func (s Socket) Send(fd uintptr, p []byte) (int, error) {
	if s.tls != nil {
		return s.tls.send(fd, p)
	}
	n, err := send(fd, p)
	if err == nil && n < len(p) {
		err = ErrAgain
	}
	return n, err
}

// Abort makes Close reset conn, so that the peer cannot mistake partial data
// for a complete message.
func Abort(conn net.Conn) {
	if c, ok := conn.(interface{ SetLinger(int) error }); ok {
		_ = c.SetLinger(0) // It fails only if conn is closed.
	}
}

func receive(fd uintptr, p []byte) (int, error) { return recv(fd, p, 0) }

func recv(fd uintptr, p []byte, flags uintptr) (int, error) {
	for {
		n, err := Recvfrom(fd, p, flags|syscall.MSG_DONTWAIT)
		switch {
		case err == syscall.EINTR:
		case err == syscall.EAGAIN:
			return 0, ErrAgain
		case err != 0:
			return 0, os.NewSyscallError("recv", err)
		case n == 0:
			return 0, io.EOF
		default:
			return n, nil
		}
	}
}

func send(fd uintptr, p []byte) (int, error) {
	for {
		n, err := Sendto(fd, p)
		switch err {
		case 0:
			return n, nil
		case syscall.EINTR:
		case syscall.EAGAIN:
			return 0, ErrAgain
		default:
			return 0, os.NewSyscallError("send", err)
		}
	}
}

// Recvfrom is the system call, for a non-blocking socket. It takes a third less
// time than read(2) through Go's runtime, which prepares for a call that blocks.
func Recvfrom(fd uintptr, p []byte, flags uintptr) (int, syscall.Errno) {
	n, _, err := syscall.RawSyscall6(syscall.SYS_RECVFROM, fd, uintptr(unsafe.Pointer(unsafe.SliceData(p))),
		uintptr(len(p)), flags, 0, 0)
	return int(n), err
}

// Sendto is the counterpart of [Recvfrom].
func Sendto(fd uintptr, p []byte) (int, syscall.Errno) {
	const flags = syscall.MSG_DONTWAIT | syscall.MSG_NOSIGNAL
	n, _, err := syscall.RawSyscall6(syscall.SYS_SENDTO, fd, uintptr(unsafe.Pointer(unsafe.SliceData(p))),
		uintptr(len(p)), flags, 0, 0)
	return int(n), err
}
