package silence

import (
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"causeway/lb/l7/internal/balance"
)

const (
	// maxProbes limits the sockets of probes. Inquiries about single paths get half of them,
	// so that a client whom a policy denies many backends cannot hide a dead node.
	maxProbes = 256
	// probeTime is how long a probe stays open beyond its wait, if there is room. A late
	// answer corrects an RTT that was unknown or has grown.
	probeTime = 900 * time.Millisecond
)

// Opener returns a non-blocking TCP socket, set up as for a connection along a path.
type Opener func(balance.Path) (fd int, err error)

// probe is a SYN. It is reset before its handshake completes, so the application sees
// nothing, unless this process stalls for 200 ms.
type probe struct {
	fd   int
	path balance.Path
	node *node
	// due is when the wait for its answer ends.
	due time.Duration
}

// makeRoom reports whether count more probes may wait for answers. If necessary, it closes
// the oldest of those whose wait is over.
func (w *Watch) makeRoom(count, limit int, now time.Duration) bool {
	awaited := count
	for _, p := range w.probes {
		if now < p.due {
			awaited++
		}
	}

	if awaited > limit {
		return false
	}

	excess := len(w.probes) + count - maxProbes
	w.probes = slices.DeleteFunc(w.probes, func(p probe) bool {
		if excess <= 0 || now < p.due {
			return false
		}
		unix.Close(p.fd)
		excess--
		return true
	})
	return true
}

// sendProbe reports whether it has sent one.
func (w *Watch) sendProbe(path balance.Path, wait time.Duration) bool {
	fd, err := w.open(path)
	if err == nil {
		if err = sendSYN(fd, path.Endpoint.Address()); err != nil {
			unix.Close(fd)
		}
	}

	if err != nil {
		w.log.Debug("failed to probe a backend", "backend", path.Endpoint.Address(), "error", err)
		return false
	}

	w.probes = append(w.probes, probe{fd: fd, path: path, node: w.nodeOf(path), due: w.now() + wait})
	return true
}

func sendSYN(fd int, to netip.AddrPort) error {
	// On a client, this holds back the handshake's last ACK for 200 ms. Closing the socket
	// before that sends a reset instead.
	if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_DEFER_ACCEPT, 1); err != nil {
		return err
	}
	if err := unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}); err != nil {
		return err
	}

	if err := unix.Connect(fd, Sockaddr(to)); err != unix.EINPROGRESS {
		return err
	}
	return nil
}

// Sockaddr converts an address for bind and connect.
func Sockaddr(a netip.AddrPort) unix.Sockaddr {
	if a.Addr().Is4() {
		return &unix.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())}
	}
	return &unix.SockaddrInet6{Addr: a.Addr().As16(), Port: int(a.Port())}
}

// readProbes takes the answers, and closes the probes that are over.
func (w *Watch) readProbes(now time.Duration) {
	w.probes = slices.DeleteFunc(w.probes, func(p probe) bool {
		over := w.readProbe(p, now) || now >= p.due+probeTime
		if over {
			unix.Close(p.fd)
		}
		return over
	})
}

func (w *Watch) readProbe(p probe, now time.Duration) (over bool) {
	info, err := unix.GetsockoptTCPInfo(p.fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return true
	}

	switch info.State {
	case unix.BPF_TCP_SYN_SENT:
		return false
	case unix.BPF_TCP_CLOSE:
		// A refusal shows that the node is alive, but not that the backend is. An ICMP
		// error may come from any router.
		cause, _ := unix.GetsockoptInt(p.fd, unix.SOL_SOCKET, unix.SO_ERROR)
		if unix.Errno(cause) == unix.ECONNREFUSED {
			p.node.hear(now)
		}
		return true
	}

	p.node.hear(now)
	if info.Total_retrans == 0 {
		p.node.measured = time.Duration(info.Rtt) * time.Microsecond
		p.node.measuredAt = now
	}

	w.addWitness(p.node, p.path)
	if q := w.inquiries[p.path.Place()]; q != nil {
		w.end(q, "answers again")
	}
	return true
}

func (w *Watch) closeProbes() {
	for _, p := range w.probes {
		unix.Close(p.fd)
	}
	w.probes = nil
}
