package exchange

import (
	"syscall"

	"causeway/lb/l7/internal/transport"
)

// Receive reads from a non-blocking socket into p and returns the byte count.
func Receive(fd uintptr, p []byte, flags uintptr) (int, syscall.Errno) {
	return transport.Recvfrom(fd, p, flags)
}

// Send writes p to the socket and returns the number of bytes accepted, or -1.
func Send(fd uintptr, p []byte) (int, syscall.Errno) { return transport.Sendto(fd, p) }
