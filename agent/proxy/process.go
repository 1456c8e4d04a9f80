package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"causeway/companion"
	"causeway/lb/l7/state"
)

const (
	// proxyAsk is the time between two questions how a proxy is; until it is ready they follow each other faster.
	proxyAsk, proxyAskFirst = 250 * time.Millisecond, 10 * time.Millisecond
	// largestProxyLog is where a log begins anew with the next process, in bytes.
	largestProxyLog = 16 << 20
)

// process is a proxy that runs, or has run: this agent's child, or one that an earlier agent has started.
type process struct {
	number  int
	pid     int
	started time.Time
	admin   admin
	pidfd   *os.File
	logFrom int64         // where in the log its words begin
	exited  chan struct{} // closed at its end

	mu     sync.Mutex
	status state.ProxyStatus
	heard  time.Time // when it answered last
	spoken bool      // it has answered ever
}

// arguments that the process with a number has after its command.
func (p *Proxies) arguments(n int, listeners int) []string {
	args := []string{"--agent", p.cfg.Agent, "--admin", p.sockets.path(n), "--listeners", strconv.Itoa(listeners)}
	if p.cfg.Gateway {
		args = slices.Insert(args, 0, "--gateway")
	}
	if p.cfg.AddressMapSize > 0 {
		args = append(args, "--address-map-size", strconv.Itoa(p.cfg.AddressMapSize))
	}
	if p.cfg.AccessLog > 0 {
		args = append(args, "--access-log", strconv.FormatFloat(p.cfg.AccessLog, 'f', -1, 64))
	}
	if p.cfg.OTLP != "" {
		args = append(args, "--otlp", p.cfg.OTLP)
		if rate := p.cfg.TraceSampleRate; rate != nil {
			args = append(args, "--trace-percent", strconv.FormatFloat(*rate*100, 'g', 12, 64))
		}
	}
	return args
}

// hasArguments reports whether an adopted process has this agent's settings.
// Proxies outlive the agent, so a restart alone would not apply a change.
func (p *Proxies) hasArguments(proc *process, listeners int) bool {
	args := companion.Command(proc.pid)
	return slices.Equal(args[min(len(p.cfg.Command), len(args)):], p.arguments(proc.number, listeners))
}

// isOurs tells whether a process was started as the proxy with a number, by this agent or one before it.
func (p *Proxies) isOurs(pid, n int) bool {
	args := companion.Command(pid)
	i := slices.Index(args, "--admin")
	return i > 0 && i+1 < len(args) && args[i+1] == p.sockets.path(n)
}

// start starts a process with copies of the listeners. It is a session of its own and outlives the agent.
func (p *Proxies) start(ctx context.Context, listeners []*net.TCPListener) (*process, error) {
	p.number++
	proc := &process{number: p.number, started: time.Now(), heard: time.Now(), admin: admin{p.sockets.path(p.number)}, exited: make(chan struct{})}
	p.sockets.remove(proc.number)
	cmd := exec.Command(p.cfg.Command[0], append(slices.Clone(p.cfg.Command[1:]), p.arguments(proc.number, len(listeners))...)...)
	if _, err := os.Stat(cmd.Path); err != nil {
		cmd.Path, cmd.Err = "/proc/self/exe", nil // The program was removed; this one is still there.
	}
	cmd.Env = append(os.Environ(), p.cfg.env...)
	for _, l := range listeners {
		f, err := listenerFile(l)
		if err != nil {
			return nil, fmt.Errorf("copying a listener for the proxy: %w", err)
		}
		defer f.Close()
		cmd.ExtraFiles = append(cmd.ExtraFiles, f)
	}
	var err error
	if proc.logFrom, err = p.startConfined(cmd); err != nil {
		return nil, fmt.Errorf("starting the proxy: %w", err)
	}
	proc.pid = cmd.Process.Pid
	defer cmd.Process.Release() //nolint:errcheck // Nothing waits for it but watch.
	return proc, p.watch(ctx, proc)
}

// startConfined starts cmd with no_new_privs. The flag belongs to a thread, so
// only inheritance gives it to all threads of a Go program.
func (p *Proxies) startConfined(cmd *exec.Cmd) (logFrom int64, err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // The flag cannot be cleared, so the thread is not reused.
		if err = unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
			err = fmt.Errorf("setting no_new_privs: %w", err)
			return
		}
		logFrom, err = companion.Start(cmd, p.words(), p.cfg.Cgroup)
	}()
	<-done
	return logFrom, err
}

// watch asks a process how it is, and notes its end, until ctx ends.
func (p *Proxies) watch(ctx context.Context, proc *process) error {
	fd, err := unix.PidfdOpen(proc.pid, unix.PIDFD_NONBLOCK)
	if err != nil {
		return fmt.Errorf("watching the proxy, process %d: %w", proc.pid, err)
	}
	proc.pidfd = os.NewFile(uintptr(fd), "pidfd")
	end := context.AfterFunc(ctx, func() { proc.pidfd.Close() })
	p.watching.Go(func() {
		defer end()
		if proc.waitEnd() {
			_, _ = unix.Wait4(proc.pid, nil, unix.WNOHANG, nil) // If it is this one's child, nobody else reaps it.
			close(proc.exited)
			p.nudge()
		}
	})
	p.watching.Go(func() { p.ask(ctx, proc) })
	if p.cfg.Records != nil {
		p.watching.Go(func() { p.readRecords(ctx, proc) })
	}
	return nil
}

// waitEnd returns true when the process has ended, false if its pidfd was closed before.
func (proc *process) waitEnd() bool {
	raw, err := proc.pidfd.SyscallConn()
	if err != nil {
		return false
	}
	return raw.Read(func(fd uintptr) bool {
		fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		n, err := unix.Poll(fds, 0)
		return err == nil && n == 1
	}) == nil
}

// ask asks how the process is until it has ended.
func (p *Proxies) ask(ctx context.Context, proc *process) {
	for {
		s, err := proc.admin.status(ctx)
		proc.mu.Lock()
		news := err == nil && s.Synced != proc.status.Synced
		if err == nil {
			proc.status, proc.heard, proc.spoken = s, time.Now(), true
		}
		pause := proxyAsk
		if !proc.status.Synced && time.Since(proc.started) < proxyWithout {
			pause = proxyAskFirst
		}
		proc.mu.Unlock()
		if news {
			p.nudge()
		}
		select {
		case <-time.After(pause):
		case <-proc.exited:
			return
		case <-ctx.Done():
			return
		}
	}
}

func (proc *process) hasExited() bool {
	select {
	case <-proc.exited:
		return true
	default:
		return false
	}
}

// ready tells whether it can be given connections.
func (proc *process) ready() bool {
	proc.mu.Lock()
	defer proc.mu.Unlock()
	return proc.status.Synced && !proc.hasExited()
}

// silence is how long it has not answered.
func (proc *process) silence() time.Duration {
	proc.mu.Lock()
	defer proc.mu.Unlock()
	return time.Since(proc.heard)
}

func (proc *process) snapshot() state.ProxyStatus {
	proc.mu.Lock()
	defer proc.mu.Unlock()
	s := proc.status
	s.PID = proc.pid
	return s
}

// kill ends a process at once, and waits for its end, which releases its listeners.
func (p *Proxies) kill(proc *process) error {
	if proc.hasExited() {
		return nil
	}
	if !p.isOurs(proc.pid, proc.number) {
		return nil // It has ended, and its number is another's.
	}
	raw, err := proc.pidfd.SyscallConn()
	if err != nil {
		return err
	}
	var killed error
	if err := raw.Control(func(fd uintptr) { killed = unix.PidfdSendSignal(int(fd), unix.SIGKILL, nil, 0) }); err != nil {
		return err
	}
	if killed != nil && !errors.Is(killed, unix.ESRCH) {
		return fmt.Errorf("killing the proxy, process %d: %w", proc.pid, killed)
	}
	select {
	case <-proc.exited:
	case <-time.After(2 * time.Second):
		return fmt.Errorf("the proxy, process %d, did not exit after it was killed", proc.pid)
	}
	return nil
}
