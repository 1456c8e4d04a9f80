package relay

import (
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"causeway/tunnel/transit/internal/privileged"
	"causeway/tunnel/transit/internal/wire"
)

const (
	// The kernel holds unsent data for about unsentTime, within these limits in
	// bytes. Nothing can overtake that data, and nothing can drop it.
	unsentTime           = 20 * time.Millisecond
	minUnsent, maxUnsent = 8 << 10, 128 << 10
	// refreshInterval is the shortest time between two reads of TCP_INFO.
	refreshInterval = tick / 2
)

// tcpSocket adapts the socket of a link to its path, and reads the kernel's
// counters. Failures are ignored: they affect only speed.
type tcpSocket struct {
	raw syscall.RawConn
	// unsent is the current TCP_NOTSENT_LOWAT.
	unsent atomic.Int64

	mu                sync.Mutex
	refreshed, gapped time.Time
	info              unix.TCPInfo
	timeout           time.Duration
	segments          tally
	gaps              uint32
}

// newTCPSocket takes a *net.TCPConn, and selects BBR if the kernel has it. A
// loss-based algorithm would limit all pod connections on the link to the
// throughput of a single one.
func newTCPSocket(conn net.Conn, agent *privileged.Agent) *tcpSocket {
	s := &tcpSocket{}
	s.unsent.Store(maxUnsent)
	s.raw, _ = conn.(*net.TCPConn).SyscallConn() // It fails only for a nil connection.
	var denied error
	_ = s.raw.Control(func(fd uintptr) { denied = privileged.UseBBR(int(fd)) })
	if denied != nil {
		agent.UseBBR(s.raw)
	}
	return s
}

// refresh reads the counters and updates the options. It returns the number of
// round trips so far in which segments arrived out of order.
func (s *tcpSocket) refresh(now time.Time, rtt time.Duration) (gaps uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now.Sub(s.refreshed) < refreshInterval {
		return s.gaps
	}
	s.refreshed = now
	_ = s.raw.Control(func(fd uintptr) {
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		if err != nil {
			return
		}
		s.segments = s.segments.plus(tally{
			int64(info.Data_segs_out - s.info.Data_segs_out), int64(info.Total_retrans - s.info.Total_retrans),
		})
		if info.Rcv_ooopack != s.info.Rcv_ooopack && now.Sub(s.gapped) >= rtt {
			s.gaps++
			s.gapped = now
		}
		s.info = *info
		unsent := int64(min(max(float64(info.Pacing_rate)*unsentTime.Seconds(), minUnsent), maxUnsent))
		if s.unsent.Swap(unsent) != unsent {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, int(unsent))
		}
		if timeout := wire.Extend(wire.UserTimeout, rtt).Truncate(time.Second); timeout != s.timeout {
			s.timeout = timeout
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(timeout.Milliseconds()))
		}
	})
	return s.gaps
}

// takeSegments returns the segments sent and retransmitted since the last call.
func (s *tcpSocket) takeSegments() (t tally) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t = s.segments
	s.segments = tally{}
	return t
}
