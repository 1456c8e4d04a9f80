package peering

import (
	"fmt"
	"testing"

	"golang.org/x/sys/unix"
)

// reservePort returns a loopback address on which a test can listen repeatedly.
// A bound socket that does not listen keeps Linux from assigning the port to
// another test in between, while connections are still refused.
func reservePort(t testing.TB) string {
	fd := mustGet[int](t)(unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0))
	t.Cleanup(func() { unix.Close(fd) })
	must(t, unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
	must(t, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1))
	bound := mustGet[unix.Sockaddr](t)(unix.Getsockname(fd))
	return fmt.Sprint("127.0.0.1:", bound.(*unix.SockaddrInet4).Port)
}
