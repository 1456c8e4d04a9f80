// Package port reserves loopback ports for tests of programs that need a listen
// address in advance.
package port

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"time"
)

// Reserve reserves an address, "127.0.0.1:PORT", until the test ends. See [Hold].
func Reserve(t testing.TB) string {
	t.Helper()
	address, release, err := Hold()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(release)
	return address
}

// Listen listens on a reserved address, which no other server can take after
// the listener is closed.
func Listen(t testing.TB) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", Reserve(t))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

// Hold reserves an address, "127.0.0.1:PORT", until release is called. A server
// that binds like Go's listeners can listen on it repeatedly; connections are
// refused while none does. The kernel never assigns it as an ephemeral port. A
// port that was merely checked to be free can be taken by another process
// before use or during a server restart.
func Hold() (address string, release func(), err error) {
	socket, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return "", nil, os.NewSyscallError("socket", err)
	}
	release = func() { _ = syscall.Close(socket) }
	// Two sockets may share a port that both would share, while one at most listens.
	if err := syscall.SetsockoptInt(socket, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1); err != nil {
		release()
		return "", nil, os.NewSyscallError("setsockopt", err)
	}
	if err := syscall.Bind(socket, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		release()
		return "", nil, os.NewSyscallError("bind", err)
	}
	name, err := syscall.Getsockname(socket)
	if err != nil {
		release()
		return "", nil, os.NewSyscallError("getsockname", err)
	}
	at := name.(*syscall.SockaddrInet4)
	return netip.AddrPortFrom(netip.AddrFrom4(at.Addr), uint16(at.Port)).String(), release, nil
}

// Again retries listen for up to 30 s while its port is in use. Use it to
// rebind a closed port: a process forked by a parallel test holds a copy of
// every socket until it calls exec.
func Again(listen func() error) error {
	for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(time.Millisecond) {
		if err := listen(); !errors.Is(err, syscall.EADDRINUSE) || time.Now().After(deadline) {
			return err
		}
	}
}
