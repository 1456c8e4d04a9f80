package companion

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"time"

	"causeway/internal/wait"
)

const (
	startTimeout = 10 * time.Second
	// maxReconnects is how often in a row the connection to a running process may
	// fail early before the process is replaced.
	maxReconnects = 3
)

// Server describes a single process to which the agent stays connected.
type Server struct {
	Socket string
	// Command is the binary, a subcommand that identifies the process, and arguments.
	Command []string
	Grace   time.Duration // see Process.Stop
	// ListensEarly means that a start can still fail once Socket is served, so that
	// an early exit does not count as a restart.
	ListensEarly bool
	// Prepare precedes each attempt. It blocks while no process is needed.
	Prepare func(context.Context)
	// Follow talks to the process, which is outdated if it has other arguments. It
	// returns nil to have it stopped, and os.ErrDeadlineExceeded, from a
	// [wait.LateReader], if it hangs.
	Follow func(ctx context.Context, outdated bool) error
	Failed func(error)
}

// Subcommand recognizes a process by its first argument, for [Supervisor.Adopt].
func Subcommand(name string) func(int, []string) bool {
	return func(_ int, args []string) bool { return len(args) > 1 && args[1] == name }
}

// Run supervises a server until ctx is done, and leaves it running.
func (s *Supervisor) Run(ctx context.Context, server Server) {
	go func() {
		for wait.Sleep(ctx, 5*time.Second) {
			s.Log.Trim()
		}
	}()
	for server.Prepare(ctx); ctx.Err() == nil; server.Prepare(ctx) {
		began := time.Now()
		if err := s.follow(ctx, server); err != nil && ctx.Err() == nil {
			server.Failed(err)
			if !s.ResetIfStable(time.Since(began)) {
				s.BackOff(time.Now())
				wait.Sleep(ctx, time.Until(s.retryAt))
			}
		}
	}
}

// follow adopts or starts a process, and follows it for one connection.
func (s *Supervisor) follow(ctx context.Context, server Server) error {
	serving := func() (bool, error) {
		p, err := s.Adopt(server.Socket, Subcommand(server.Command[1]))
		return p != nil, err
	}
	adopted, err := serving()
	if err == nil && !adopted {
		if _, err = s.Start(exec.Command(server.Command[0], server.Command[1:]...)); err == nil {
			err = s.AwaitReady(ctx, startTimeout, serving)
		}
	}
	if err != nil {
		return err
	}
	p := s.last
	args := Command(s.last.pid)
	began := time.Now()
	err = server.Follow(ctx, adopted && len(args) > 0 && !slices.Equal(args[1:], server.Command[1:]))
	stable := s.ResetIfStable(time.Since(began))
	var reason string
	switch {
	case ctx.Err() != nil:
		return nil
	case err == nil:
		return p.Stop(ctx, server.Grace)
	case errors.Is(err, os.ErrDeadlineExceeded):
		reason = s.Name + " stopped responding"
	case await(ctx, 250*time.Millisecond, p.Exited):
		reason = s.Name + " exited; its last log line: " + s.LastWords(p)
	default: // The fault may be the agent's, so reconnect first.
		reason = fmt.Sprintf("the connection to %s ended: %v", s.Name, err)
		if ok, err := serving(); err != nil || (ok && s.failures < maxReconnects) {
			return errors.New(reason)
		}
	}
	if adopted || stable || !server.ListensEarly {
		reason = s.Group.Failed(time.Now(), reason)
	}
	return errors.Join(errors.New(reason), p.Stop(ctx, 0))
}
