package translate

import (
	"net"
	"time"

	"golang.org/x/sys/unix"

	"causeway/lb/l7/internal/transport"
)

const (
	// maxRequestWindow leaves most of connectionBuffer to the other requests if a
	// few backends stop reading.
	maxRequestWindow = connectionBuffer / 16
	// targetRate is the target throughput of one request, in bytes per second.
	targetRate = 100 << 20
)

// requestWindow returns the receive window for each request of an HTTP/2 client,
// which is at least base. net/http cannot grow a window later.
func requestWindow(base int, rtt time.Duration) int {
	if base <= 0 {
		return base // net/http's default
	}
	return max(base, int(min(targetRate*rtt.Seconds(), maxRequestWindow)))
}

// minRTT returns the lowest RTT that TCP has measured, or 0.
func minRTT(conn net.Conn) (rtt time.Duration) {
	if raw := transport.SocketOf(conn).Raw; raw != nil {
		_ = raw.Control(func(fd uintptr) { // It fails only if the connection is closed.
			if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
				rtt = time.Duration(min(info.Min_rtt, info.Rtt)) * time.Microsecond
			}
		})
	}
	return rtt
}
