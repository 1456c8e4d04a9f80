package l7

import (
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// idleSet watches idle client connections with epoll. They have no goroutine,
// because its stack, grown by earlier requests, would be most of their memory.
type idleSet struct {
	fd    int      // the epoll instance
	epoll *os.File // fd, registered with Go's poller
	raw   syscall.RawConn

	mu       sync.Mutex
	conns    map[int32]*connection // by descriptor; nil once the set is closed
	lastScan time.Time             // last scan for expired connections
}

func newIdleSet() (*idleSet, error) {
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("waiting for connections needs an epoll instance: %w",
			os.NewSyscallError("epoll_create1", err))
	}

	if err := unix.SetNonblock(fd, true); err != nil { // or else os.File would block a thread
		unix.Close(fd)
		return nil, err
	}

	s := &idleSet{
		fd: fd, epoll: os.NewFile(uintptr(fd), "idle connections"),
		conns: map[int32]*connection{},
	}
	if s.raw, err = s.epoll.SyscallConn(); err != nil {
		s.epoll.Close()
		return nil, err
	}
	return s, nil
}

// add takes over a connection. It returns false, leaving the connection to the
// caller, if the set is closed or epoll rejects it.
func (s *idleSet) add(c *connection) (added bool) {
	socket, ok := c.client.Conn.(syscall.Conn)
	if !ok {
		return false
	}

	raw, err := socket.SyscallConn()
	if err != nil {
		return false
	}

	raw.Control(func(fd uintptr) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.conns == nil {
			return
		}
		operation := unix.EPOLL_CTL_ADD
		if c.watched {
			operation = unix.EPOLL_CTL_MOD
		}
		// This also fires for data that is already queued. After one event, the
		// descriptor must be rearmed.
		event := unix.EpollEvent{
			Events: unix.EPOLLIN | unix.EPOLLRDHUP | unix.EPOLLONESHOT, Fd: int32(fd),
		}
		if unix.EpollCtl(s.fd, operation, int(fd), &event) != nil {
			return
		}
		c.watched = true
		c.fd = event.Fd
		c.idleSince = time.Now()
		s.conns[event.Fd] = c
		added = true
	})
	return added
}

// take removes and returns the connection with this descriptor, or nil if it
// was already taken.
func (s *idleSet) take(fd int32) *connection {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.conns[fd]
	delete(s.conns, fd)
	return c
}

// remove removes c, and reports whether it was in the set.
func (s *idleSet) remove(c *connection) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	found := s.conns[c.fd] == c
	if found {
		delete(s.conns, c.fd)
	}
	return found
}

// run calls resume for each connection that becomes readable or closes, until
// the set is closed.
func (s *idleSet) run(resume func(*connection)) error {
	var events [64]unix.EpollEvent
	var failed error
	s.raw.Read(func(fd uintptr) bool {
		for {
			n, err := unix.EpollWait(int(fd), events[:], 0)
			switch {
			case err == unix.EINTR:
				continue
			case err != nil:
				failed = os.NewSyscallError("epoll_wait", err)
				return true
			case n == 0:
				return false
			}
			for _, e := range events[:n] {
				if c := s.take(e.Fd); c != nil {
					resume(c)
				}
			}
		}
	})
	return failed // Read's error only means that the set is closed.
}

// expired removes and returns the connections that have been idle for timeout,
// up to a tenth late. 0 means no timeout.
func (s *idleSet) expired(now time.Time, timeout time.Duration) (list []*connection) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if timeout <= 0 || now.Sub(s.lastScan) < timeout/10 {
		return nil
	}

	s.lastScan = now
	for fd, c := range s.conns {
		if now.Sub(c.idleSince) >= timeout {
			list = append(list, c)
			delete(s.conns, fd)
		}
	}
	return list
}

// close closes the set and returns all its connections.
func (s *idleSet) close() (list []*connection) {
	s.mu.Lock()
	for _, c := range s.conns {
		list = append(list, c)
	}
	s.conns = nil
	s.mu.Unlock()
	s.epoll.Close() // It waits for run, which may wait for mu.
	return list
}
