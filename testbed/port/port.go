// Package port gives tests ports of the loopback that nobody else gets
// meanwhile, for programs that have to be told where to listen.
package port

import (
	"errors"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"time"
)

// Reserve returns an address, "127.0.0.1:PORT", that is the test's until it
// ends. See Hold.
func Reserve(t testing.TB) string {
	t.Helper()
	address, release, err := Hold()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(release)
	return address
}

// Hold returns an address, "127.0.0.1:PORT", that is the caller's until it is
// released. Whoever is told to may listen there, stop and listen again, as Go's
// listeners do; until then connections are refused. The kernel gives the port to
// nobody who asks for any. One that was only seen to be free goes to another
// program now and then, before it is used or while a server is restarted.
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

// Again calls listen until its port is not in use, for half a minute at most. It
// is for a port that the test has closed: a process that a parallel test is
// starting has a copy of every socket until its exec.
func Again(listen func() error) error {
	for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(time.Millisecond) {
		if err := listen(); !errors.Is(err, syscall.EADDRINUSE) || time.Now().After(deadline) {
			return err
		}
	}
}
