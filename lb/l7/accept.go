package l7

import (
	"errors"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// acceptLoops is the number of goroutines per listener. One accepts the
	// next connection while the other is being woken.
	acceptLoops = 2
	// acceptBackoff is the delay after an accept error, such as too many open files.
	acceptBackoff = 50 * time.Millisecond
)

// acceptor owns the listeners. It accepts their connections, and hands the
// sockets over to the next proxy.
type acceptor struct {
	// serve takes over a connection. It must not block.
	serve func(net.Conn)
	drain *drainSignal
	log   *slog.Logger

	loops   sync.WaitGroup
	started chan struct{} // closed when the accept loops run

	mu        sync.Mutex
	listeners map[net.Listener]struct{}
}

func newAcceptor(
	listeners []net.Listener, serve func(net.Conn), drain *drainSignal, log *slog.Logger,
) *acceptor {
	a := &acceptor{
		serve: serve, drain: drain, log: log,
		started: make(chan struct{}), listeners: map[net.Listener]struct{}{},
	}
	for _, l := range listeners {
		a.listeners[l] = struct{}{}
	}
	return a
}

func (a *acceptor) start() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for l := range a.listeners {
		a.startLoops(l)
	}
	close(a.started)
}

// stop closes this process's listeners. Sockets shared with other
// processes stay open, with their backlog.
func (a *acceptor) stop() {
	a.mu.Lock()
	for l := range a.listeners {
		l.Close()
		delete(a.listeners, l)
	}
	a.mu.Unlock()
	a.loops.Wait()
}

// add starts accepting from l, or closes it if the proxy is draining.
func (a *acceptor) add(l net.Listener) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.drain.isStarted() {
		l.Close()
		return false
	}
	a.listeners[l] = struct{}{}
	a.startLoops(l)
	return true
}

func (a *acceptor) remove(l net.Listener) {
	a.mu.Lock()
	defer a.mu.Unlock()
	l.Close()
	delete(a.listeners, l)
}

// startLoops accepts from l until it is closed. a.mu is held.
func (a *acceptor) startLoops(l net.Listener) {
	for range acceptLoops {
		a.loops.Go(func() { a.acceptFrom(l) })
	}
}

func (a *acceptor) acceptFrom(l net.Listener) {
	for {
		conn, err := l.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			a.log.Warn("failed to accept a connection", "listener", l.Addr(), "error", err)
			select {
			case <-a.drain.started:
				return
			case <-time.After(acceptBackoff):
			}
			continue
		}
		a.serve(conn)
	}
}

// serveHandover sends all listeners to each client that connects.
func (a *acceptor) serveHandover(l net.Listener) {
	for {
		conn, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil {
			time.Sleep(acceptBackoff)
			continue
		}
		if err := a.handOver(conn.(*net.UnixConn)); err != nil {
			a.log.Warn("failed to hand over the listeners", "error", err)
		}
		conn.Close()
	}
}

func (a *acceptor) handOver(to *net.UnixConn) error {
	a.mu.Lock()
	var files []*os.File
	var fds []int
	for l := range a.listeners {
		tcp, ok := l.(*net.TCPListener)
		if !ok {
			continue
		}
		f, err := tcp.File()
		if err != nil {
			a.log.Warn("failed to hand over a listener", "listener", l.Addr(), "error", err)
			continue
		}
		files = append(files, f)
		// Fd could make the socket blocking for every process that shares it.
		if raw, err := f.SyscallConn(); err == nil {
			raw.Control(func(fd uintptr) { fds = append(fds, int(fd)) }) //nolint:errcheck // The file is open.
		}
	}
	a.mu.Unlock()
	defer func() {
		for _, f := range files {
			f.Close()
		}
	}()
	to.SetWriteDeadline(time.Now().Add(5 * time.Second))
	_, _, err := to.WriteMsgUnix([]byte{byte(len(fds))}, unix.UnixRights(fds...), nil)
	return err
}
