package remote

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"causeway/internal/version"
)

// SocketCommand is the subcommand that relays its stdin and stdout to the
// agent's socket. SocketReady is the first byte it writes.
const (
	SocketCommand = "socket"
	SocketReady   = '\n'
)

// Dial connects to the local API of an agent in a pod, so that any CLI command
// can run remotely. Close ends the connection; ctx only bounds the dial.
func Dial(ctx context.Context, a Agent) (net.Conn, error) { return dial(ctx, a, SocketCommand) }

func dial(ctx context.Context, a Agent, args ...string) (net.Conn, error) {
	if several, ok := a.(*agent); ok && len(several.pods) > 1 {
		return several.dialAny(ctx, args)
	}
	return dialOne(ctx, a, args)
}

func dialOne(ctx context.Context, a Agent, args []string) (net.Conn, error) {
	near, far := net.Pipe()
	running, end := context.WithCancel(context.WithoutCancel(ctx))
	ended := make(chan error, 1)
	go func() {
		var stderr bytes.Buffer
		err := a.Run(running, args, far, far, &stderr)
		ended <- dialError(a, err, stderr.String())
		far.Close()
		end()
	}()
	stopAbort := context.AfterFunc(ctx, func() { near.Close() })
	var first [1]byte
	_, err := io.ReadFull(near, first[:])
	if !stopAbort() && ctx.Err() != nil {
		err = ctx.Err()
	}
	if err == nil && first[0] == SocketReady {
		return &connection{near, end}, nil
	}
	near.Close()
	end()
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return nil, <-ended
}

// dialError explains why the connection failed.
func dialError(a Agent, err error, stderr string) error {
	stderr = strings.TrimSpace(stderr)
	var exit *ExitError
	switch {
	case strings.Contains(stderr, "unknown command"):
		return version.Check(a.String(), "")
	case errors.As(err, &exit) && stderr != "":
		return fmt.Errorf("%s: %s", a, stderr)
	case err == nil:
		err = errors.New("failed to connect to the agent's socket")
	}
	return fmt.Errorf("%s: %w", a, err)
}

// connection stops the command in the pod when it is closed.
type connection struct {
	net.Conn
	end context.CancelFunc
}

// exitGrace is how long the command may take to exit after its stdin closes. If
// it were canceled immediately, client-go would log an error to stderr.
const exitGrace = time.Second

func (c *connection) Close() error {
	err := c.Conn.Close()
	time.AfterFunc(exitGrace, c.end)
	return err
}
