package tunnel

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/companion"
)

// socketDir holds the control sockets of userspace WireGuard. wgctrl looks
// there for NAME.sock (https://www.wireguard.com/xplatform/).
const socketDir = "/var/run/wireguard"

func socketPath(device string) string { return filepath.Join(socketDir, device+".sock") }

// process is the state of a slot's userspace WireGuard process.
type process struct {
	pid      int // 0 if none
	started  time.Time
	failures int       // consecutive failed starts or early exits
	next     time.Time // earliest restart
	silent   time.Time // when it stopped responding; zero if responsive
}

// Supervision of the process.
const (
	startWithin  = 5 * time.Second // to create the device and socket
	endWithin    = 2 * time.Second // to exit after a signal
	steadyAfter  = 3 * time.Second // uptime after which a start counts as successful
	firstBackoff = 200 * time.Millisecond
	longestPause = 10 * time.Second
	largestLog   = 1 << 20 // bytes; a larger log is reset at the next start
)

// ensureProcess returns the device of the slot's userspace process, and starts
// a new process if necessary.
func (w *WireGuard) ensureProcess(
	ctx context.Context, s *slot, link netlink.Link, now time.Time,
) (netlink.Link, error) {
	pid, err := w.findProcess(s)
	if err != nil {
		return nil, err
	}
	stuck := pid != 0 && s.stuck(now)
	if stuck {
		w.log.Warn("killing the unresponsive WireGuard process", "device", s.name, "pid", pid)
	}
	if pid != 0 && link != nil && !stuck {
		s.process.pid = pid
		if now.Sub(s.process.started) > steadyAfter {
			s.process.failures = 0
		}
		return link, nil
	}
	if err := w.endProcess(ctx, s); err != nil { // One without a device is about to end anyway.
		return nil, err
	}
	if link != nil {
		if err := w.links.LinkDel(link); err != nil && !errors.Is(err, unix.ENODEV) {
			return nil, fmt.Errorf("removing device %s, which has no process: %w", s.name, err)
		}
	}
	return w.startProcess(ctx, s, now)
}

// findProcess returns the PID that serves the slot's socket, or 0. It fails if
// a foreign process serves it.
func (w *WireGuard) findProcess(s *slot) (int, error) {
	path := socketPath(s.name)
	pid, err := companion.Serving(path)
	if err != nil {
		return 0, fmt.Errorf("identify the process that serves the WireGuard socket %s: %w", path, err)
	}
	if pid == 0 {
		return 0, nil
	}
	if !w.space.hasProcess(pid) {
		if _, err := os.Stat(fmt.Sprintf("/proc/%d", pid)); errors.Is(err, fs.ErrNotExist) {
			return 0, nil // It just exited.
		}
		return 0, hopeless{fmt.Errorf("the socket %s is served by process %d in another network namespace: configure another encryption.deviceName, because all namespaces share the socket directory", path, pid)}
	}
	if !w.isOurs(s, pid) {
		return 0, hopeless{fmt.Errorf("the socket %s is served by process %d, which Causeway did not start: stop it, or configure another encryption.deviceName", path, pid)}
	}
	return pid, nil
}

// arguments returns the arguments that follow the configured command.
func (w *WireGuard) arguments(s *slot) []string {
	args := []string{s.name, fmt.Sprint(w.cfg.MTU), fmt.Sprint(w.cfg.VXLANPort)}
	if w.cfg.TransitDir != "" {
		args = append(args, w.cfg.TransitDir)
	}
	return args
}

// isOurs reports whether this agent or an earlier one started pid for the slot.
// The process may have a different version, path or MTU.
func (w *WireGuard) isOurs(s *slot, pid int) bool {
	args := companion.Command(pid)
	n := len(w.cfg.Command) + 1
	return len(w.cfg.Command) > 0 && len(args) >= n && args[n-1] == s.name &&
		slices.Equal(args[1:n-1], w.cfg.Command[1:])
}

// startProcess starts a process and waits for its device. The process runs in
// its own session and outlives the agent.
func (w *WireGuard) startProcess(ctx context.Context, s *slot, now time.Time) (netlink.Link, error) {
	if now.Before(s.process.next) {
		return nil, fmt.Errorf("the userspace WireGuard process exited %d times right after starting; waiting before the next restart: %s", s.process.failures, w.words(s).LastWords(0))
	}
	if s.process.pid != 0 && now.Sub(s.process.started) > steadyAfter {
		s.process.failures = 0
	}
	s.process.started = now
	link, err := w.tryStart(ctx, s)
	// An early exit is a failure too. So count every start as one, and reset
	// the count once the process has run for steadyAfter.
	pause := companion.Backoff{First: firstBackoff, Longest: longestPause}.After(s.process.failures)
	s.process.failures++
	s.process.next = time.Now().Add(pause)
	return link, err
}

func (w *WireGuard) tryStart(ctx context.Context, s *slot) (netlink.Link, error) {
	if len(w.cfg.Command) == 0 {
		return nil, hopeless{errors.New("no command is configured to run userspace WireGuard")}
	}
	cmd := exec.Command(w.cfg.Command[0], append(slices.Clone(w.cfg.Command[1:]), w.arguments(s)...)...)
	var from int64
	err := w.space.run(func() (err error) {
		from, err = companion.Start(cmd, w.words(s), w.cfg.Cgroup)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("start userspace WireGuard: %w", err)
	}
	s.process.pid = cmd.Process.Pid
	defer cmd.Process.Release()
	return w.awaitProcess(ctx, s, from)
}

// awaitProcess returns the device of a process that was just started.
func (w *WireGuard) awaitProcess(ctx context.Context, s *slot, logFrom int64) (netlink.Link, error) {
	began := time.Now()
	for {
		if !alive(s.process.pid) {
			return nil, fmt.Errorf("the userspace WireGuard process exited immediately: %s",
				w.words(s).LastWords(logFrom))
		}
		if pid, err := w.findProcess(s); err != nil {
			return nil, err
		} else if pid != 0 {
			if link, err := w.findDevice(s); err == nil && link != nil {
				return link, nil
			}
		}
		waited := time.Since(began)
		if waited > startWithin {
			return nil, errors.Join(fmt.Errorf("the userspace WireGuard process did not create device %s within %s: see %s", s.name, startWithin, w.words(s).Path), w.endProcess(ctx, s))
		}
		// The node is out of service meanwhile, so poll often. But a process that
		// is slow to start needs the CPU more.
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(min(time.Millisecond+waited/20, 20*time.Millisecond)):
		}
	}
}

// endProcess terminates the process that serves the slot's socket, or else the
// last one started, and removes the socket file.
func (w *WireGuard) endProcess(ctx context.Context, s *slot) error {
	pid, err := w.findProcess(s)
	if err != nil {
		return err
	}
	if pid == 0 && s.process.pid != 0 && w.isOurs(s, s.process.pid) {
		pid = s.process.pid
	}
	s.process.pid = 0
	if pid == 0 {
		return removeSocket(s.name)
	}
	signals := []unix.Signal{unix.SIGTERM, unix.SIGKILL}
	if !s.process.silent.IsZero() {
		signals = signals[1:] // An unresponsive process cannot handle SIGTERM.
	}
	s.process.silent = time.Time{}
	for _, signal := range signals {
		if err := unix.Kill(pid, signal); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("stop WireGuard process %d: %w", pid, err)
		}
		for deadline := time.Now().Add(endWithin); time.Now().Before(deadline); time.Sleep(2 * time.Millisecond) {
			if !alive(pid) {
				return removeSocket(s.name)
			}
		}
	}
	return fmt.Errorf("WireGuard process %d did not exit", pid)
}

func removeSocket(device string) error {
	if err := os.Remove(socketPath(device)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("removing the socket of WireGuard's process: %w", err)
	}
	return nil
}

// alive reports whether a process is running. It also reaps an exited child,
// which nothing else does. A child counts as alive until it can be reaped,
// because some of its threads may still run while it appears as a zombie.
func alive(pid int) bool {
	if got, err := unix.Wait4(pid, nil, unix.WNOHANG, nil); err == nil {
		return got != pid
	}
	state := processState(pid)
	return state != "" && state != "Z" && state != "X"
}

// words returns the log of the slot's processes.
func (w *WireGuard) words(s *slot) companion.Log {
	return companion.Log{Path: filepath.Join(w.cfg.StateDir, s.name+".log"), Largest: largestLog}
}
