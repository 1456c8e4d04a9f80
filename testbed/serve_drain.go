package testbed

import (
	"context"
	"net"
	"net/http"
	"sync"
	"time"

	"causeway/internal/wait"

	"golang.org/x/sys/unix"
)

// newcomers are the connections whose first request has not reached the
// handler. http.Server.Shutdown hangs up on them without an answer, so a
// server that is to lose no request waits for them first.
type newcomers struct{ conns sync.Map }

type connKey struct{}

// watchNewcomers takes server's hooks and wraps its handler.
func watchNewcomers(server *http.Server) *newcomers {
	n, handler := new(newcomers), server.Handler
	server.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		n.conns.Store(c, nil)
		return context.WithValue(ctx, connKey{}, c)
	}
	server.ConnState = func(c net.Conn, state http.ConnState) {
		// One of HTTP/2 is idle after its preface, and will be told to go away.
		if state != http.StateNew && state != http.StateActive {
			n.conns.Delete(c)
		}
	}
	server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		n.conns.Delete(r.Context().Value(connKey{}))
		handler.ServeHTTP(w, r)
	})
	return n
}

func (n *newcomers) left() bool {
	for range n.conns.Range {
		return true
	}
	return false
}

// hasBacklog tells whether connections wait to be accepted: closing the
// listener would reset them.
func hasBacklog(ln *net.TCPListener) (waiting bool) {
	if raw, err := ln.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // a closed listener has none
			n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
			waiting = n > 0 || err == unix.EINTR
		})
	}
	return waiting
}

// waitWhile returns when busy says no, or ctx has ended.
func waitWhile(ctx context.Context, busy func() bool) {
	for busy() && wait.SleepErr(ctx, time.Millisecond) == nil {
	}
}
