package proxy

import (
	"context"
	"crypto/sha256"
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

	"causeway/internal/companion"
	"causeway/internal/wait"
	"causeway/lb/l7/state"
)

const (
	// statusInterval is the time between status requests to a proxy.
	// startupStatusInterval applies while it is starting.
	statusInterval, startupStatusInterval = 250 * time.Millisecond, 10 * time.Millisecond
	// maxStatusAge is how long a proxy's status counts as current.
	maxStatusAge = 2 * time.Second
	// maxLogBytes is the size above which the log is rotated.
	maxLogBytes = 16 << 20
)

// process is a running or exited proxy, started by this agent or an earlier one.
type process struct {
	number  int
	pid     int
	started time.Time
	admin   adminClient
	handle  *companion.Process
	exited  chan struct{} // closed when it has exited
	excused time.Duration // how long the agent has stalled since it started

	mu           sync.Mutex
	status       state.ProxyStatus
	lastResponse time.Time
	responded    bool // it has responded at least once
}

// arguments returns the flags for proxy number n.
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
	if p.cfg.AccessLogOutput != nil {
		args = append(args, "--access-log-json")
	}
	if p.cfg.OTLP != "" {
		args = append(args, "--otlp", p.cfg.OTLP)
		if file := p.cfg.OTLPCAFile; file != "" {
			pem, _ := os.ReadFile(file) // The proxy reports a failure.
			args = append(args, "--otlp-ca", file, "--otlp-ca-digest", fmt.Sprintf("%.8x", sha256.Sum256(pem)))
		}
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

// find returns the process that an agent has started as proxy number n, or nil.
func (p *Proxies) find(n int) (*companion.Process, error) {
	return p.supervisor.Adopt(p.sockets.path(n), func(_ int, args []string) bool {
		i := slices.Index(args, "--admin")
		return i > 0 && i+1 < len(args) && args[i+1] == p.sockets.path(n)
	})
}

// Kill ends the proxies of a node whose agent has stopped.
func (c Config) Kill(ctx context.Context) {
	all := sockets{c.Dir}
	for _, n := range all.list() {
		p, _ := new(companion.Supervisor).Adopt(all.path(n), companion.Subcommand("proxy"))
		_ = p.Stop(ctx, 0)
	}
}

func (p *Proxies) newProcess(n int, handle *companion.Process) *process {
	return &process{
		number: n, pid: handle.PID(), handle: handle, started: time.Now(), lastResponse: time.Now(),
		admin: adminClient{p.sockets.path(n)}, exited: make(chan struct{}),
	}
}

// start starts a proxy with duplicates of the listeners. It runs in its own
// session and outlives the agent.
func (p *Proxies) start(ctx context.Context, listeners []*net.TCPListener) (*process, error) {
	p.number++
	p.sockets.remove(p.number)
	cmd := exec.Command(p.cfg.Command[0],
		append(slices.Clone(p.cfg.Command[1:]), p.arguments(p.number, len(listeners))...)...)
	if _, err := os.Stat(cmd.Path); err != nil {
		cmd.Path = "/proc/self/exe"
		cmd.Err = nil // The binary was deleted; use the running one.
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
	handle, err := p.startConfined(cmd)
	if err != nil {
		return nil, err
	}
	proc := p.newProcess(p.number, handle)
	p.watch(ctx, proc)
	return proc, nil
}

// startConfined starts cmd with no_new_privs. The flag belongs to a thread, so
// only inheritance gives it to all threads of a Go program.
func (p *Proxies) startConfined(cmd *exec.Cmd) (handle *companion.Process, err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // The flag cannot be cleared, so the thread is not reused.
		if err = unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
			err = fmt.Errorf("setting no_new_privs: %w", err)
			return
		}
		handle, err = p.supervisor.Start(cmd)
	}()
	<-done
	return handle, err
}

// watch polls a process's status and waits for its exit in the background,
// until ctx is done.
func (p *Proxies) watch(ctx context.Context, proc *process) {
	p.watchers.Go(func() {
		if proc.handle.Wait(ctx) {
			close(proc.exited)
			p.wakeUp()
		}
	})
	p.watchers.Go(func() { p.pollStatus(ctx, proc) })
	if p.cfg.Records != nil {
		p.watchers.Go(func() { p.readRecords(ctx, proc) })
	}
	if p.cfg.AccessLogOutput != nil {
		// Not among the watchers: a write to the output cannot be interrupted, and
		// must not keep the agent from exiting.
		go p.copyAccessLog(ctx, proc)
	}
}

// pollStatus polls the process's status until it exits.
func (p *Proxies) pollStatus(ctx context.Context, proc *process) {
	for {
		// A slow response is still a sign of life.
		s, err := proc.admin.status(ctx, p.role.responseTimeout)
		proc.mu.Lock()
		changed := err == nil && s.Synced != proc.status.Synced
		if err == nil {
			p.lostSockets.add(proc.status.Sockets, s.Sockets)
			p.lostQueries.add(proc.status.Queries, s.Queries)
			proc.status = s
			proc.lastResponse = time.Now()
			proc.responded = true
		}
		delay := wait.Aligned(statusInterval)
		if !proc.status.Synced && time.Since(proc.started) < proxyBacklogTimeout {
			delay = startupStatusInterval
		}
		proc.mu.Unlock()
		if changed {
			p.wakeUp()
		}
		select {
		case <-time.After(delay):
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

// ready reports whether the process can serve connections.
func (proc *process) ready() bool {
	proc.mu.Lock()
	defer proc.mu.Unlock()
	return proc.status.Synced && !proc.hasExited()
}

// sinceResponse returns the time since the last status response.
func (proc *process) sinceResponse() time.Duration {
	proc.mu.Lock()
	defer proc.mu.Unlock()
	return time.Since(proc.lastResponse)
}

// silentSince returns the time of the last status response, and whether that is too long ago
// for the status to describe the present.
func (proc *process) silentSince() (since time.Time, silent bool) {
	proc.mu.Lock()
	defer proc.mu.Unlock()
	return proc.lastResponse, time.Since(proc.lastResponse) > maxStatusAge
}

// currentProblems returns those that the process reports, unless its status is old.
func (proc *process) currentProblems() []string {
	if _, silent := proc.silentSince(); silent {
		return nil
	}
	return proc.snapshot().Problems
}

// excuse extends the process's deadlines by a stall of the agent.
func (proc *process) excuse(stall time.Duration) {
	proc.excused += stall
	proc.mu.Lock()
	defer proc.mu.Unlock()
	proc.lastResponse = proc.lastResponse.Add(min(stall, time.Since(proc.lastResponse)))
}

func (proc *process) snapshot() state.ProxyStatus {
	proc.mu.Lock()
	defer proc.mu.Unlock()
	s := proc.status
	s.PID = proc.pid
	return s
}

// kill sends SIGKILL and waits for the process to exit, which releases its
// listeners.
func (p *Proxies) kill(proc *process) {
	if err := proc.handle.Stop(context.Background(), 0); err != nil {
		p.log.Error("failed to stop the "+p.role.name, "error", err)
	}
}
