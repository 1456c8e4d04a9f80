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

// pendingConns are the connections whose first request has not reached the handler.
// http.Server.Shutdown closes them without a response, so a graceful shutdown
// waits for them first.
type pendingConns struct{ conns sync.Map }

type connKey struct{}

// trackPendingConns sets the server's hooks and wraps its handler.
func trackPendingConns(server *http.Server) *pendingConns {
	n := new(pendingConns)
	handler := server.Handler
	server.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		n.conns.Store(c, nil)
		return context.WithValue(ctx, connKey{}, c)
	}
	server.ConnState = func(c net.Conn, state http.ConnState) {
		// An HTTP/2 connection is idle after its preface, and will get a GOAWAY.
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

func (n *pendingConns) left() bool {
	for range n.conns.Range {
		return true
	}
	return false
}

// hasBacklog reports whether connections wait to be accepted: closing the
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

// waitWhile waits until busy returns false or ctx ends.
func waitWhile(ctx context.Context, busy func() bool) {
	for busy() && wait.SleepErr(ctx, time.Millisecond) == nil {
	}
}
