package conngen

import (
	"errors"
	"io"
	"net/netip"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// The timeouts of a step. TCP's allows for two retransmissions of a SYN.
const tcpTimeout, udpTimeout = 4 * time.Second, time.Second

// batch is a set of client sockets that take each step together. One that fails
// a step leaves the batch.
type batch struct {
	server  *Server
	number  int
	timeout time.Duration
	fds     []int
	err     error // the latest failure
	buf     [512]byte
}

func (b *batch) request() {
	b.send([]byte{echoAndClose})
	b.receive(nil)
	b.receive(io.EOF)
}

func (b *batch) exchange() {
	b.send([]byte{echo})
	b.receive(nil)
}

func (b *batch) exchangeTwice() {
	b.exchange()
	awaitJiffy()
	b.exchange()
}

func (b *batch) closeFirst() {
	b.exchange()
	awaitJiffy()
	b.step(unix.POLLOUT, func(fd int) error { return unix.Shutdown(fd, unix.SHUT_WR) })
	b.receive(io.EOF)
}

func (b *batch) closeLast() {
	awaitJiffy()
	b.request()
}

func (b *batch) resetByClient() {
	b.exchange()
	awaitJiffy()
	b.step(unix.POLLOUT, resetOnClose)
}

func (b *batch) resetByServer() {
	awaitJiffy()
	b.send([]byte{reset})
	b.receive(unix.ECONNRESET)
}

func (b *batch) vanish() {
	b.send([]byte{echoAndVanish})
	b.receive(nil)
	b.step(unix.POLLOUT, vanishOnClose)
}

func (b *batch) awaitRefusal() { b.receive(unix.ECONNREFUSED) }

// abandon gives up after the first SYN.
func (b *batch) abandon() {}

func (b *batch) sendTwice() {
	b.send([]byte{echo})
	awaitJiffy()
	b.send([]byte{echo})
}

// awaitJiffy waits for the kernel's next tick, so that the next packet looks its
// connection up again. An LRU map first evicts the entries that were never
// looked up, so without this the new ones would only displace each other.
func awaitJiffy() {
	var start, now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC_COARSE, &start)
	for unix.ClockGettime(unix.CLOCK_MONOTONIC_COARSE, &now) == nil && now == start {
		_ = unix.Nanosleep(&unix.Timespec{Nsec: 1e6}, nil)
	}
}

func (b *batch) connect(udp bool, to netip.AddrPort) {
	fd, err := socket(udp, to.Addr())
	if err != nil {
		b.err = err
		return
	}
	b.fds = append(b.fds, fd)
	if err := unix.Connect(fd, sockaddr(to)); err != nil && err != unix.EINPROGRESS {
		b.fail(fd, err)
	}
}

func (b *batch) send(message []byte) {
	b.step(unix.POLLOUT, func(fd int) error { return unix.Send(fd, message, unix.MSG_NOSIGNAL) })
}

// receive waits for data if want is nil, and otherwise for that error.
func (b *batch) receive(want error) {
	b.step(unix.POLLIN, func(fd int) error {
		n, err := unix.Read(fd, b.buf[:])
		if n == 0 {
			err = io.EOF
		}
		switch err {
		case want:
			return nil
		case nil:
			return errors.New("unexpected data")
		}
		return err
	})
}

// step calls try for each socket, and again after the event if it returns EAGAIN.
// The server runs in between.
func (b *batch) step(event int16, try func(fd int) error) {
	pending := make([]unix.PollFd, len(b.fds), len(b.fds)+1)
	for i, fd := range b.fds {
		pending[i] = unix.PollFd{Fd: int32(fd), Events: event, Revents: event}
	}
	for deadline := time.Now().Add(b.timeout); ; {
		b.server.serve()
		late := time.Now().After(deadline)
		pending = slices.DeleteFunc(pending, func(p unix.PollFd) bool {
			if p.Revents == 0 && !late {
				return false
			}
			err := try(int(p.Fd))
			if err == unix.EAGAIN {
				if !late {
					return false
				}
				err = os.ErrDeadlineExceeded
			}
			if err != nil {
				b.fail(int(p.Fd), err)
			}
			return true
		})
		if len(pending) == 0 {
			return
		}
		// pending has room for the server, so the results land in it.
		_, _ = unix.Poll(append(pending, unix.PollFd{Fd: int32(b.server.epoll), Events: unix.POLLIN}), 100)
	}
}

func (b *batch) fail(fd int, err error) {
	_ = resetOnClose(fd)
	unix.Close(fd)
	b.fds = slices.DeleteFunc(b.fds, func(other int) bool { return other == fd })
	b.err = err
}

func (b *batch) close() {
	for _, fd := range b.fds {
		unix.Close(fd)
	}
	b.server.serve()
}

func socket(udp bool, ip netip.Addr) (int, error) {
	family := unix.AF_INET
	kind := unix.SOCK_STREAM
	if ip.Is6() {
		family = unix.AF_INET6
	}
	if udp {
		kind = unix.SOCK_DGRAM
	}
	return unix.Socket(family, kind|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
}

func sockaddr(a netip.AddrPort) unix.Sockaddr {
	if a.Addr().Is6() {
		return &unix.SockaddrInet6{Addr: a.Addr().As16(), Port: int(a.Port())}
	}
	return &unix.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())}
}

func resetOnClose(fd int) error {
	return unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
}

// vanishOnClose uses repair mode, in which closing sends neither FIN nor RST.
func vanishOnClose(fd int) error {
	return unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_ON)
}
