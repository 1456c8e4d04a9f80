package workloads

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"sync"
)

// volumeSocket is the name that SPIRE's Helm chart gives the socket.
const volumeSocket = "spire-agent.sock"

// socketAliases are other names in common use. Istio expects "socket".
var socketAliases = []string{"agent.sock", "api.sock", "socket"}

func listenInVolume(root *os.Root) (*net.UnixListener, error) {
	for _, alias := range socketAliases {
		if err := ensureLink(root, volumeSocket, alias); err != nil {
			return nil, err
		}
	}
	return listenIn(root, volumeSocket, 0o666)
}

// listenAt is listenIn for a path whose directory exists.
func listenAt(path string, mode fs.FileMode) (*net.UnixListener, error) {
	root, err := os.OpenRoot(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	defer root.Close()
	return listenIn(root, filepath.Base(path), mode)
}

// listenIn replaces a socket. It binds through a file descriptor, because a
// volume's path exceeds the 108 bytes of a socket address. Closing the listener
// leaves the file.
func listenIn(root *os.Root, name string, mode fs.FileMode) (*net.UnixListener, error) {
	if old, err := root.Lstat(name); err == nil && old.Mode().Type() != fs.ModeSocket {
		return nil, fmt.Errorf("%s exists and is not a socket", filepath.Join(root.Name(), name))
	}
	if err := root.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	dir, err := root.Open(".")
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	address := &net.UnixAddr{Net: "unix", Name: fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), name)}
	l, err := net.ListenUnix("unix", address)
	if err != nil {
		return nil, fmt.Errorf("in %s: %w", root.Name(), err)
	}
	l.SetUnlinkOnClose(false)
	if err := root.Chmod(name, mode); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

// serveSocket serves the callers that identify knows until ctx ends.
func (s *Server) serveSocket(ctx context.Context, l *net.UnixListener, identify func(*net.UnixConn) *pod) error {
	server := s.newGRPCServer()
	defer server.Stop()
	defer context.AfterFunc(ctx, server.Stop)()
	return server.Serve(socketListener{l, s.callers, identify})
}

type socketListener struct {
	*net.UnixListener
	callers *podRegistry
	// identify returns nil for an unknown caller.
	identify func(*net.UnixConn) *pod
}

func (l socketListener) Accept() (net.Conn, error) {
	for {
		raw, err := l.AcceptUnix()
		if err != nil {
			return nil, err
		}
		p := l.identify(raw)
		if !l.callers.admitCaller(p) {
			raw.Close()
			continue
		}
		stop := context.AfterFunc(p.ctx, func() { raw.Close() })
		return &podConn{Conn: socketConn{raw}, pod: p, release: sync.OnceFunc(func() {
			stop()
			l.callers.disconnected(p)
		})}, nil
	}
}

// socketConn has a remote address, which an unbound client lacks.
type socketConn struct{ net.Conn }

func (socketConn) RemoteAddr() net.Addr { return &net.UnixAddr{Net: "unix", Name: "@"} }
