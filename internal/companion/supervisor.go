package companion

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"time"

	"golang.org/x/sys/unix"
)

// StableAfter is the uptime after which an exit is not a failed start.
const StableAfter = 3 * time.Second

// ErrForeign means that a socket is served by a process that no agent started.
var ErrForeign = errors.New("which Causeway did not start")

// Supervisor adopts and starts the processes of one kind, and paces their
// restarts. Call [Supervisor.Run], or the other methods from a reconciler's own
// loop. It is not safe for concurrent use.
type Supervisor struct {
	Name       string // as in "the DNS server"
	Group      *Group
	Log        Log
	MaxBackoff time.Duration

	last     *Process
	failures int
	retryAt  time.Time
}

// Last returns the process that was last started or adopted, or nil.
func (s *Supervisor) Last() *Process { return s.last }

// Adopt returns the process that serves a socket, or nil if there is none. ours
// recognizes it by its command line, which may be another version's.
func (s *Supervisor) Adopt(socket string, ours func(pid int, args []string) bool) (*Process, error) {
	pid, err := Serving(socket)
	if err != nil {
		return nil, fmt.Errorf("find %s at %s: %w", s.Name, socket, err)
	}
	// An exiting process looks foreign: it loses its command line, then its
	// namespaces, and then its sockets. So check for that last.
	if isOurs := pid != 0 && ours(pid, Command(pid)); Command(pid) == nil {
		return nil, nil
	} else if !isOurs {
		return nil, fmt.Errorf("the socket %s is served by process %d, %w", socket, pid, ErrForeign)
	}
	if s.last.Exited() || s.last.pid != pid {
		s.last, err = openProcess(pid, 0)
		if errors.Is(err, unix.ESRCH) {
			return nil, nil
		}
	}
	return s.last, err
}

// Start starts cmd within the group's limits. It inherits the namespaces of the
// calling thread.
func (s *Supervisor) Start(cmd *exec.Cmd) (*Process, error) {
	from, err := s.Group.Start(cmd, s.Log)
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", s.Name, err)
	}
	if s.last, err = openProcess(cmd.Process.Pid, from); err != nil {
		return nil, errors.Join(err, cmd.Process.Kill(), cmd.Wait())
	}
	return s.last, cmd.Process.Release()
}

// AwaitReady polls ready after Start, and kills the process if that times out.
func (s *Supervisor) AwaitReady(ctx context.Context, timeout time.Duration, ready func() (bool, error)) (err error) {
	p := s.last
	ok := false
	await(ctx, timeout, func() bool {
		ok, err = ready()
		return ok || err != nil || p.Exited()
	})
	switch {
	case ok || err != nil:
		return err
	case p.Exited():
		return fmt.Errorf("%s exited immediately: %s", s.Name, s.LastWords(p))
	case ctx.Err() != nil:
		return ctx.Err()
	}
	return errors.Join(fmt.Errorf("%s did not start within %s: see %s", s.Name, timeout, s.Log.Path), p.Stop(ctx, 0))
}

// LastWords returns the start of the last line logged since p started.
func (s *Supervisor) LastWords(p *Process) string {
	return fmt.Sprintf("%.500s", s.Log.LastWords(p.logOffset))
}

// BackOff counts a failed start, and delays the next.
func (s *Supervisor) BackOff(now time.Time) {
	s.failures++
	s.retryAt = now.Add(Backoff{First: 100 * time.Millisecond, Longest: s.MaxBackoff}.After(s.failures))
}

// ResetIfStable ends the backoff, and returns true, if uptime exceeds StableAfter.
func (s *Supervisor) ResetIfStable(uptime time.Duration) bool {
	if uptime > StableAfter {
		s.failures = 0
		s.retryAt = time.Time{}
	}
	return uptime > StableAfter
}

// Failures returns the number of consecutive failed starts.
func (s *Supervisor) Failures() int { return s.failures }

// RetryAt returns the earliest time of the next start.
func (s *Supervisor) RetryAt() time.Time { return s.retryAt }

// RetryNow skips the current delay.
func (s *Supervisor) RetryNow() { s.retryAt = time.Time{} }
