// Package proxy supervises this node's L7 proxy and gateway proxy, and supplies
// load balancing configuration to them and to xDS clients.
//
// It owns the proxy processes and their sockets, and reads tables. It must not
// write to tables or access etcd.
package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"causeway/internal/companion"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/lb/routing/proxyrecord"
	"causeway/observe/api"
)

// Supervision of proxies.
const (
	// proxyResponseTimeout is how long a proxy may be unresponsive before it is
	// killed. firstResponseTimeout applies until its first response.
	proxyResponseTimeout, firstResponseTimeout = 3 * time.Second, 5 * time.Second
	// proxySyncTimeout is how long a new proxy may take to load all services.
	proxySyncTimeout = 6 * time.Second
	// proxyBacklogTimeout is how long connections wait for a proxy before they
	// are balanced at L4. They stop waiting earlier after maxStartFailures
	// consecutive failed starts.
	proxyBacklogTimeout, maxStartFailures = 2 * time.Second, 3
	superviseInterval                     = 100 * time.Millisecond
)

var errNoProxyNeeded = api.Conflict(
	"no service is balanced at L7 and no Gateway has a TCP port, so no proxy runs that could be replaced")

// Path redirects connections to the proxy. See datapath.Proxy.
type Path interface {
	Set(listeners []*net.TCPListener) error
	Clear() error
}

// Config configures a node's proxies.
type Config struct {
	Dir     string   // directory for admin sockets and the log
	Agent   string   // socket from which proxies read state
	Command []string // proxy command, without flags
	env     []string // additional environment variables
	Version string   // this binary's version; proxies of other versions are replaced
	// Cgroup is the proxies' cgroup. Empty means the agent's cgroup.
	Cgroup string
	// Group, if set, replaces Cgroup, and adds limits and a count of restarts.
	Group     *companion.Group
	AccessLog float64
	// AccessLogOutput, if set, gets the access log as JSON lines, instead of the
	// proxies' log file. It must be safe for concurrent use.
	AccessLogOutput io.Writer
	OTLP            string
	// OTLPCAFile has the collector's CAs. A proxy that has read other contents is
	// replaced when the agent starts.
	OTLPCAFile string
	// TraceSampleRate is a fraction. Nil selects the proxy's default.
	TraceSampleRate *float64
	// AddressMapSize is the capacity of the BPF address map. A resize replaces the
	// map, so a proxy that was started with another size has a stale copy.
	AddressMapSize int
	// Gateway selects the gateway proxy instead of the pods' proxy.
	Gateway bool
	// Records returns the sink for one process's flow records. It is nil if flows
	// are off. No record is read before RecordsAfter is closed.
	Records      func(gateway bool) proxyrecord.Sink
	RecordsAfter <-chan struct{}
	// Changed, if not nil, is called when Serving changes, or when connections start
	// or stop being redirected. It must not block.
	Changed func(serving bool)
	// slack is added to the backlog and adoption timeouts by tests, because a busy
	// machine runs processes late.
	slack time.Duration
}

// Proxies supervises this node's L7 proxies: one active, at most one starting,
// and any that are draining. Proxies outlive the agent, and the next agent finds
// them through their admin sockets.
//
// The agent holds duplicates of the listeners, so during a brief proxy outage
// connections wait in the backlog. After a longer outage it closes the
// duplicates. Queued connections are then reset and new ones are balanced at L4
// or, for a gateway, fail.
type Proxies struct {
	// Readers is for the proxies' feeds.
	Readers Readers

	cfg     Config
	role    role
	sockets sockets
	path    Path
	// wanted reports whether a proxy is needed. Its channel is closed when that
	// may have changed.
	wanted func() (bool, <-chan struct{})
	log    *slog.Logger

	wake            chan struct{}
	upgradeRequests chan chan error // manual upgrades
	watchers        sync.WaitGroup

	lostSockets, lostQueries lossCounter

	// These belong to Run.
	supervisor  companion.Supervisor
	number      int
	listeners   []*net.TCPListener
	redirecting bool     // connections are redirected to the listeners
	current     *process // serving
	next        *process // started, but not ready yet
	retiring    []*process
	// outdated is true if current has a different binary or settings than the
	// agent. upgradeWaiters are the callers waiting for an upgrade.
	outdated         bool
	upgradeWaiters   []chan error
	upgraded         bool
	unavailableSince time.Time // zero if a proxy is ready or none is needed
	lastFailure      string
	pathErr          error

	mu   sync.Mutex
	view proxiesView
}

// proxiesView is the snapshot of the supervisor's state that other goroutines read.
type proxiesView struct {
	current     *process
	next        *process
	retiring    []*process
	problems    problem.List
	outage      string
	redirecting bool
	// published is false until the running proxies have been adopted.
	published bool
}

// New returns a supervisor that runs a proxy while wanted returns true. wanted
// also returns a channel that is closed when its result may have changed.
func New(cfg Config, path Path, wanted func() (bool, <-chan struct{}), log *slog.Logger) (*Proxies, error) {
	cfg.Group = cmp.Or(cfg.Group, &companion.Group{Cgroup: cfg.Cgroup})
	p := &Proxies{
		cfg: cfg, role: podsRole, sockets: sockets{cfg.Dir}, path: path, wanted: wanted, log: log,
		wake: make(chan struct{}, 1), upgradeRequests: make(chan chan error),
		supervisor: companion.Supervisor{
			Name: "the proxy", Group: cfg.Group, MaxBackoff: 10 * time.Second,
			Log: companion.Log{Path: filepath.Join(cfg.Dir, "proxy.log"), Largest: maxLogBytes},
		},
	}
	if cfg.Gateway {
		p.role, p.log = gatewayRole, log.With("proxy", "gateway")
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("create the proxy's socket directory: %w", err)
	}
	return p, nil
}

// LogFile returns the path of the proxies' log.
func (p *Proxies) LogFile() string { return p.supervisor.Log.Path }

// Serving reports whether a proxy takes connections.
func (p *Proxies) Serving() bool { return p.snapshot().current != nil }

// Outage returns why connections are not served by a proxy, or "" if they are or
// if they wait for one that is starting.
func (p *Proxies) Outage() string { return p.snapshot().outage }

func (p *Proxies) wakeUp() {
	wait.Notify(p.wake)
}

// Run supervises the proxies until ctx is done, and leaves them running.
func (p *Proxies) Run(ctx context.Context) error {
	watch, stop := context.WithCancel(ctx)
	defer p.watchers.Wait()
	defer stop()
	defer func() {
		closeAll(p.listeners) // The proxy has its own duplicates.
		p.finishUpgrades(errors.New("the agent is shutting down"))
	}()
	p.adopt(watch)
	tick := time.NewTimer(superviseInterval)
	defer tick.Stop()
	for {
		wanted, changed := p.wanted()
		p.step(watch, time.Now(), wanted)
		p.publish(wanted)
		if p.upgraded { // After publish, because the callers read the view next.
			p.upgraded = false
			p.finishUpgrades(nil)
		}
		due := time.Now().Add(superviseInterval)
		select {
		case <-p.wake:
		case <-changed:
		case <-tick.C:
			tick.Reset(wait.Aligned(superviseInterval))
		case result := <-p.upgradeRequests:
			p.upgradeWaiters = append(p.upgradeWaiters, result)
			p.supervisor.RetryNow()
		case <-ctx.Done():
			return nil
		}
		if late := time.Since(due); late > 0 {
			p.excuse(late)
		}
	}
}

// excuse keeps a stall of the agent from counting against the proxies. They have
// their own cgroup, so they may serve well on a node where the agent gets no CPU.
func (p *Proxies) excuse(stall time.Duration) {
	for _, proc := range append([]*process{p.current, p.next}, p.retiring...) {
		if proc != nil {
			proc.excuse(stall)
		}
	}
}

// Await waits up to proxySyncTimeout for a newly required proxy to start serving
// or fail to start.
func (p *Proxies) Await() {
	p.wakeUp()
	for until := time.Now().Add(proxySyncTimeout); time.Now().Before(until); time.Sleep(startupStatusInterval) {
		if v := p.snapshot(); v.current != nil || (v.next == nil && len(v.problems) > 0) {
			return
		}
	}
}

// Upgrade replaces the proxy using the binary currently on disk. It returns once
// the new proxy is serving.
func (p *Proxies) Upgrade(ctx context.Context) error {
	result := make(chan error, 1)
	select {
	case p.upgradeRequests <- result:
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (p *Proxies) finishUpgrades(err error) {
	for _, result := range p.upgradeWaiters {
		result <- err
	}
	p.upgradeWaiters = nil
}

// adopt takes over the proxies that an earlier agent has left running. They get
// as long to respond as at any other time: a node is busy while an agent starts,
// and a proxy that is retired here accepts nothing until the next is ready.
func (p *Proxies) adopt(ctx context.Context) {
	timeout := p.role.responseTimeout + p.cfg.slack
	var newest *process
	for _, n := range p.sockets.list() {
		p.number = max(p.number, n)
		handle, err := p.find(n)
		if err != nil {
			p.log.Warn("ignoring a proxy's socket", "error", err)
			continue
		} else if handle == nil {
			p.sockets.remove(n)
			continue
		}
		proc := p.newProcess(n, handle)
		s, err := proc.admin.status(ctx, timeout)
		if ctx.Err() != nil {
			return
		} else if err != nil {
			p.log.Warn("failed to adopt a proxy that does not respond", "pid", proc.pid, "error", err)
		} else {
			proc.started = s.Started
			proc.lastResponse = time.Now()
			proc.responded = true
			proc.status = s
		}
		p.watch(ctx, proc)
		if err != nil || s.Draining {
			p.retire(ctx, proc) // If it stays unresponsive, it is killed.
			continue
		}
		if newest != nil {
			p.retire(ctx, newest)
		}
		newest = proc
	}
	if newest == nil {
		return
	}
	listeners, err := newest.admin.listeners(timeout)
	if err != nil {
		p.log.Warn("failed to adopt the running proxy; starting a new one", "pid", newest.pid, "error", err)
		p.retire(ctx, newest)
		return
	}
	p.listeners = listeners
	s := newest.snapshot()
	resized := p.cfg.Group.Memory > 0 && s.HeapLimit != p.cfg.Group.HeapLimit()
	p.outdated = resized || s.Version != p.cfg.Version || !p.hasArguments(newest, len(listeners))
	if s.Synced {
		p.current = newest
	} else {
		p.next = newest
	}
	p.log.Info("adopted the running proxy", "pid", newest.pid)
}

// step reconciles the running proxies with the desired state.
func (p *Proxies) step(ctx context.Context, now time.Time, wanted bool) {
	p.checkProcesses(ctx, now)
	if p.current != nil || (!wanted && p.next == nil) {
		p.unavailableSince = time.Time{}
	} else if p.unavailableSince.IsZero() {
		p.unavailableSince = now
	}
	noneStarting := p.next == nil && (!wanted || p.supervisor.Failures() >= maxStartFailures)
	late := p.redirecting && now.Sub(p.unavailableSince) > p.role.backlogTimeout+p.cfg.slack
	if p.current == nil && p.listeners != nil && (noneStarting || late) {
		p.stopRedirecting()
	}
	if p.next == nil && !now.Before(p.supervisor.RetryAt()) &&
		((p.current == nil && wanted) || (p.current != nil && (p.outdated || (len(p.upgradeWaiters) > 0 && !p.upgraded)))) {
		p.startNext(ctx)
	}
	if p.current == nil && p.next == nil && !wanted {
		p.finishUpgrades(errNoProxyNeeded)
	}
	p.startRedirecting()
}

// checkProcesses handles the processes that have exited, hung or become ready.
func (p *Proxies) checkProcesses(ctx context.Context, now time.Time) {
	if c := p.current; c != nil {
		if reason := p.reapIfDead(c); reason != "" {
			reason = p.cfg.Group.Failed(now, reason)
			p.log.Warn("the "+p.role.name+" has stopped; starting a new one", "pid", c.pid, "why", reason)
			p.current = nil
			p.outdated = false
			p.unavailableSince = now
			p.recordExit(c, reason, now)
		} else if p.next == nil && !p.outdated {
			p.supervisor.ResetIfStable(now.Sub(c.started))
		}
	}
	if n := p.next; n != nil {
		if reason := p.reapIfDead(n); reason != "" {
			p.next = nil
			p.recordExit(n, reason, now)
			p.finishUpgrades(fmt.Errorf("the new proxy failed, so the old one keeps running: %s", reason))
		} else if n.ready() {
			if p.current != nil {
				p.retire(ctx, p.current)
				p.outdated = false // It runs the binary on disk, whichever version that is.
			}
			p.current = n
			p.next = nil
			p.lastFailure = ""
			p.upgraded = true
			p.log.Info("the "+p.role.name+" is serving", "pid", n.pid)
		} else if now.Sub(n.started) > p.role.syncTimeout+n.excused {
			reason := fmt.Sprintf("it was killed because it had not synced after %s", p.role.syncTimeout)
			p.log.Warn("the "+p.role.name+" did not become ready; starting a new one", "pid", n.pid, "why", reason)
			p.kill(n)
			p.next = nil
			p.recordExit(n, reason, now)
			p.finishUpgrades(fmt.Errorf("the new proxy failed, so the old one keeps running: %s", reason))
		}
	}
	p.retiring = slices.DeleteFunc(p.retiring, func(r *process) bool {
		if p.reapIfDead(r) == "" {
			if s := r.snapshot(); s.Version != "" && !s.Draining {
				p.drain(ctx, r)
			}
			return false
		}
		p.sockets.remove(r.number)
		return true
	})
	if p.current != nil || p.next != nil || len(p.retiring) > 0 || p.lastFailure != "" {
		p.supervisor.Log.Trim()
	}
}

// reapIfDead returns why a process is unusable, or "" if it is healthy. It
// kills an unresponsive one.
func (p *Proxies) reapIfDead(proc *process) string {
	if proc.hasExited() {
		return "it exited: " + sanitize(p.supervisor.LastWords(proc.handle))
	}
	timeout := p.role.responseTimeout
	proc.mu.Lock()
	if !proc.responded {
		timeout = max(timeout, firstResponseTimeout)
	}
	proc.mu.Unlock()
	if proc.sinceResponse() < timeout {
		return ""
	}
	p.kill(proc)
	return fmt.Sprintf("it was killed because it did not respond for %s", timeout)
}

// recordExit records that a process has exited or was killed. One that had been stable is
// replaced without backoff. Otherwise restarts back off from 0.1 s to 10 s.
func (p *Proxies) recordExit(proc *process, reason string, now time.Time) {
	p.sockets.remove(proc.number)
	p.lastFailure = reason
	if !proc.snapshot().Synced || !p.supervisor.ResetIfStable(now.Sub(proc.started)) {
		p.supervisor.BackOff(now)
	}
}

// startNext starts a process, and first opens the listeners if there are none.
func (p *Proxies) startNext(ctx context.Context) {
	if p.listeners == nil {
		listeners, err := openProxyListeners(ctx)
		if err != nil {
			p.lastFailure = err.Error()
			p.supervisor.BackOff(time.Now())
			return
		}
		p.listeners = listeners
		p.startRedirecting()
	}
	next, err := p.start(ctx, p.listeners)
	if err != nil {
		p.log.Error("failed to start the "+p.role.name, "error", err)
		p.lastFailure = err.Error()
		p.supervisor.BackOff(time.Now())
		p.finishUpgrades(err)
		return
	}
	p.next = next
}

// startRedirecting redirects connections to the listeners. While the first
// proxy starts, connections wait for it. Otherwise the clients of a newly
// annotated service would stay at L4 for the lifetime of their connections.
// After a failure, redirection resumes only when a proxy is ready.
func (p *Proxies) startRedirecting() {
	if p.redirecting || p.listeners == nil || (p.current == nil && p.supervisor.Failures() > 0) {
		return
	}
	p.pathErr = p.path.Set(p.listeners)
	if p.pathErr == nil {
		p.redirecting = true
	}
}

// stopRedirecting stops sending connections to the listeners, and resets their backlog.
func (p *Proxies) stopRedirecting() {
	if p.redirecting {
		p.log.Warn("there is no "+p.role.name+": "+p.role.outageEffect, "why", p.lastFailure)
	}
	p.pathErr = p.path.Clear()
	if p.pathErr == nil {
		p.redirecting = false
	}
	if p.next != nil { // It holds the listeners too.
		p.kill(p.next)
		p.recordExit(p.next, "it was not ready in time", time.Now())
		p.next = nil
	}
	closeAll(p.listeners)
	p.listeners = nil
}

// retire drains a process.
func (p *Proxies) retire(ctx context.Context, proc *process) {
	p.retiring = append(p.retiring, proc)
	p.drain(ctx, proc)
}

func (p *Proxies) drain(ctx context.Context, proc *process) {
	if err := proc.admin.drain(ctx); err != nil && ctx.Err() == nil {
		p.log.Debug("failed to tell a proxy to drain; will retry", "pid", proc.pid, "error", err)
	}
}

// publish updates the view that other goroutines read.
func (p *Proxies) publish(wanted bool) {
	v := proxiesView{
		current: p.current, next: p.next, retiring: slices.Clone(p.retiring), redirecting: p.redirecting, published: true,
	}
	report := func(format string, args ...any) {
		v.problems = append(v.problems, problem.New(problem.L7Proxy, format, args...).About(problem.Object, p.role.name))
	}
	switch {
	case p.current == nil && wanted && p.lastFailure != "":
		report("the %s does not run (%s); until it does, %s; see %s",
			p.role.name, p.lastFailure, p.role.outageEffect, p.supervisor.Log.Path)
	case p.current == nil && wanted && time.Since(p.unavailableSince) > proxyBacklogTimeout:
		report("the %s is not ready yet; until it is, %s; see %s",
			p.role.name, p.role.outageEffect, p.supervisor.Log.Path)
	case p.current != nil && p.lastFailure != "" && p.supervisor.Failures() > 0:
		report("the %s could not be replaced, or has failed before (%s); see %s",
			p.role.name, p.lastFailure, p.supervisor.Log.Path)
	}
	if p.current == nil && len(v.problems) > 0 {
		v.outage = cmp.Or(p.lastFailure, "it is not ready yet")
	}
	if p.pathErr != nil {
		v.outage = p.pathErr.Error()
		report("connections cannot be redirected to the %s, so %s: %v", p.role.name, p.role.outageEffect, p.pathErr)
	}
	if p.current != nil {
		for _, s := range p.current.currentProblems() {
			report("%s: %s", p.role.name, s)
		}
	}
	p.mu.Lock()
	changed := v.current != p.view.current || v.redirecting != p.view.redirecting
	p.view = v
	p.mu.Unlock()
	if changed && p.cfg.Changed != nil {
		p.cfg.Changed(v.current != nil)
	}
}

func (p *Proxies) snapshot() proxiesView {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.view
}

// all returns the processes that serve anything, the current one first.
func (v proxiesView) all() []*process {
	var all []*process
	if v.current != nil {
		all = append(all, v.current)
	}
	return append(all, v.retiring...)
}

// pid returns the current process's ID, or 0.
func (v proxiesView) pid() int {
	if v.current == nil {
		return 0
	}
	return v.current.pid
}
