package l7

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// adminSockets serve the admin API and the handover of listeners.
type adminSockets struct{ calls, listeners net.Listener }

func listenAdmin(path string) (*adminSockets, error) {
	calls, err := listenUnix(path)
	if err != nil {
		return nil, err
	}
	listeners, err := listenUnix(path + ".fds")
	if err != nil {
		calls.Close()
		return nil, err
	}
	return &adminSockets{calls, listeners}, nil
}

// listenUnix listens on a socket that only its owner can use. It removes a
// stale socket first.
func listenUnix(path string) (net.Listener, error) {
	if conn, err := net.Dial("unix", path); err == nil {
		conn.Close()
		return nil, fmt.Errorf("another proxy is listening at %s: use a different admin socket",
			path)
	} else if errors.Is(err, unix.ECONNREFUSED) {
		os.Remove(path)
	}

	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("open the admin socket: %w", err)
	}
	if err := os.Chmod(path, 0o600); err != nil {
		l.Close()
		return nil, fmt.Errorf("restrict the admin socket's permissions: %w", err)
	}
	return l, nil
}

// adminServer serves the admin sockets.
type adminServer struct {
	http      *http.Server
	listeners net.Listener
	work      sync.WaitGroup
}

// serveAdmin serves api and the handover of listeners, if cfg.Admin is set.
func serveAdmin(cfg *Config, api *adminAPI, listeners *acceptor) (_ *adminServer, err error) {
	if cfg.Admin == "" {
		return &adminServer{}, nil
	}

	sockets := cfg.admin
	if sockets == nil {
		if sockets, err = listenAdmin(cfg.Admin); err != nil {
			return nil, err
		}
	}

	a := &adminServer{listeners: sockets.listeners}
	a.http = &http.Server{Handler: api.handler(), ReadHeaderTimeout: 10 * time.Second}
	a.work.Go(func() { a.http.Serve(sockets.calls) })
	a.work.Go(func() { listeners.serveHandover(a.listeners) })
	return a, nil
}

func (a *adminServer) close() {
	if a.http != nil {
		a.listeners.Close()
		a.http.Close()
		a.work.Wait()
	}
}
