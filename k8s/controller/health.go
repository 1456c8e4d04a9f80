package controller

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"time"

	"causeway/internal/wait"
)

// Readiness is served on a Unix socket, because replicas use the host network
// and two may share a node. The response is readyText or the problem.
const (
	readyText     = "ready"
	healthTimeout = 5 * time.Second
)

func serveHealth(ctx context.Context, path string, problem func() error) error {
	if info, err := os.Lstat(path); err == nil && info.Mode().Type() == fs.ModeSocket {
		_ = os.Remove(path) // A killed controller left it. Listen reports a failure.
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "unix", path)
	if err != nil {
		return fmt.Errorf("health socket: %w", err)
	}
	defer listener.Close()
	defer context.AfterFunc(ctx, func() { listener.Close() })()
	for ctx.Err() == nil {
		conn, err := listener.Accept()
		if err != nil {
			wait.Sleep(ctx, pollInterval)
			continue
		}
		text := readyText
		if err := problem(); err != nil {
			text = err.Error()
		}
		_ = conn.SetDeadline(time.Now().Add(healthTimeout))
		_, _ = io.WriteString(conn, text) // The probe may have timed out.
		conn.Close()
	}
	return nil
}

// ErrNotReady means that a controller runs but could not lead.
var ErrNotReady = errors.New("the controller is not ready")

// Ready returns nil if the controller at a health socket has listed every kind
// and can reach etcd, whether it is the leader or on standby.
func Ready(ctx context.Context, socket string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err != nil {
		return fmt.Errorf("the controller is not running: %w", err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(healthTimeout))
	text, err := io.ReadAll(io.LimitReader(conn, 4096))
	switch {
	case err != nil:
		return fmt.Errorf("the controller does not respond: %w", err)
	case string(text) != readyText:
		return fmt.Errorf("%w: %s", ErrNotReady, text)
	}
	return nil
}
