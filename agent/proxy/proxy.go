// Package proxy supervises this node's L7 proxy and gateway proxy, and supplies
// load balancing configuration to them and to xDS clients.
//
// It owns the proxy processes and their sockets, and reads tables. It must not
// write to tables or access etcd.
package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"causeway/agent/api"
	"causeway/companion"
	"causeway/internal/routing/proxyrecord"
)

// Supervision of proxies.
const (
	// proxySilence is how long a proxy may not answer before it is killed, proxyFirstWord how long after its start.
	proxySilence, proxyFirstWord = 3 * time.Second, 5 * time.Second
	// proxySyncWithin is how long a proxy may take from its start to having read all services.
	proxySyncWithin = 6 * time.Second
	// proxyWithout is how long connections wait for a proxy before they are balanced at L4, and proxyFailures how many failed starts in a row they wait for.
	proxyWithout, proxyFailures = 2 * time.Second, 3
	// A proxy that has lived for proxySteady has not failed to start.
	proxySteady = 3 * time.Second
	proxyTick   = 100 * time.Millisecond
)

// proxyBackoff has the pauses between starts that fail.
var proxyBackoff = companion.Backoff{First: 100 * time.Millisecond, Longest: 10 * time.Second}

var errUnwanted = api.Conflict("no service is balanced at L7 and no Gateway has a TCP port, so no proxy runs that could be replaced")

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
	env     []string // more of the environment
	Version string   // this binary's version; proxies of other versions are replaced
	// Cgroup is the proxies' cgroup. Empty means the agent's cgroup.
	Cgroup    string
	AccessLog float64
	OTLP      string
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
	// slack is added to proxyWithout, by tests: a busy machine starts programs late.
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
	cfg     Config
	role    role
	sockets sockets
	path    Path
	// wanted tells whether anything is balanced at L7, with a channel that closes when that may have changed.
	wanted func() (bool, <-chan struct{})
	log    *slog.Logger

	wake     chan struct{}
	asked    chan chan error // upgrades by hand
	watching sync.WaitGroup

	// What follows is Run's own.
	number    int
	listeners []*net.TCPListener
	set       bool     // connections are handed to the listeners
	current   *process // in service
	next      *process // started, and not ready yet
	retiring  []*process
	// outdated: the current one has another binary or other settings than the agent. waiting are those who want an upgrade.
	outdated bool
	waiting  []chan error
	upgraded bool
	failures int
	retryAt  time.Time
	without  time.Time // since when there is none that is ready; zero: there is one, or none is wanted
	failure  string    // why the last one failed
	pathErr  error

	mu   sync.Mutex
	view proxiesView
}

// proxiesView is what others see of proxies.
type proxiesView struct {
	current  *process
	next     *process
	retiring []*process
	problems []string
}

// New returns a supervisor that runs a proxy while wanted returns true. wanted
// also returns a channel that is closed when its result may have changed.
func New(cfg Config, path Path, wanted func() (bool, <-chan struct{}), log *slog.Logger) (*Proxies, error) {
	p := &Proxies{cfg: cfg, role: podsRole, sockets: sockets{cfg.Dir}, path: path, wanted: wanted, log: log, wake: make(chan struct{}, 1), asked: make(chan chan error)}
	if cfg.Gateway {
		p.role, p.log = gatewayRole, log.With("proxy", "gateway")
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("create the proxy's socket directory: %w", err)
	}
	return p, nil
}

// words is the log of all proxies.
func (p *Proxies) words() companion.Log {
	return companion.Log{Path: filepath.Join(p.cfg.Dir, "proxy.log"), Largest: largestProxyLog}
}

// LogFile returns the path of the proxies' log.
func (p *Proxies) LogFile() string { return p.words().Path }

// Serving reports whether a proxy takes connections.
func (p *Proxies) Serving() bool { return p.snapshot().current != nil }

func (p *Proxies) nudge() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// Run supervises the proxies until ctx is done, and leaves them running.
func (p *Proxies) Run(ctx context.Context) error {
	watch, stop := context.WithCancel(ctx)
	defer p.watching.Wait()
	defer stop()
	defer func() {
		closeAll(p.listeners) // The proxy has its own.
		p.answerUpgrades(errors.New("the agent is shutting down"))
	}()
	p.adopt(watch)
	tick := time.NewTicker(proxyTick)
	defer tick.Stop()
	for {
		wanted, changed := p.wanted()
		p.step(watch, time.Now(), wanted)
		p.publish(wanted)
		if p.upgraded { // Those who are told look at what is shown.
			p.upgraded = false
			p.answerUpgrades(nil)
		}
		select {
		case <-p.wake:
		case <-changed:
		case <-tick.C:
		case answer := <-p.asked:
			p.waiting = append(p.waiting, answer)
			p.retryAt = time.Time{}
		case <-ctx.Done():
			return nil
		}
	}
}

// Await waits up to proxySyncWithin for a newly required proxy to start serving
// or fail to start.
func (p *Proxies) Await() {
	p.nudge()
	for until := time.Now().Add(proxySyncWithin); time.Now().Before(until); time.Sleep(proxyAskFirst) {
		if v := p.snapshot(); v.current != nil || v.next == nil && len(v.problems) > 0 {
			return
		}
	}
}

// Upgrade replaces the proxy using the binary currently on disk. It returns once
// the new proxy is serving.
func (p *Proxies) Upgrade(ctx context.Context) error {
	answer := make(chan error, 1)
	select {
	case p.asked <- answer:
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (p *Proxies) answerUpgrades(err error) {
	for _, answer := range p.waiting {
		answer <- err
	}
	p.waiting = nil
}

// adopt takes over what an earlier agent has left.
func (p *Proxies) adopt(ctx context.Context) {
	var newest *process
	for _, n := range p.sockets.list() {
		p.number = max(p.number, n)
		pid, err := companion.Serving(p.sockets.path(n))
		switch {
		case err != nil:
			p.log.Warn("failed to query a proxy's socket", "socket", p.sockets.path(n), "error", err)
			continue
		case pid == 0:
			p.sockets.remove(n)
			continue
		case !p.isOurs(pid, n):
			p.log.Warn("ignoring a proxy socket served by a process that no agent started", "socket", p.sockets.path(n), "pid", pid)
			continue
		}
		proc := &process{number: n, pid: pid, started: time.Now(), heard: time.Now(), admin: admin{p.sockets.path(n)}, exited: make(chan struct{})}
		s, err := proc.admin.status(ctx)
		if err == nil {
			proc.started, proc.spoken, proc.status = s.Started, true, s
		}
		if p.watch(ctx, proc) != nil {
			continue // It has ended just now.
		}
		if err != nil || s.Draining {
			p.retire(ctx, proc) // One that does not answer is killed when it has not for too long.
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
	listeners, err := newest.admin.listeners()
	if err != nil {
		p.log.Warn("failed to adopt the running proxy; starting a new one", "pid", newest.pid, "error", err)
		p.retire(ctx, newest)
		return
	}
	p.listeners = listeners
	s := newest.snapshot()
	if p.outdated = s.Version != p.cfg.Version || !p.hasArguments(newest, len(listeners)); s.Synced {
		p.current = newest
	} else {
		p.next = newest
	}
	p.log.Info("adopted the running proxy", "pid", newest.pid)
}

// step brings what is closer to what should be.
func (p *Proxies) step(ctx context.Context, now time.Time, wanted bool) {
	p.lookAfter(ctx, now)
	if p.current != nil || !wanted && p.next == nil {
		p.without = time.Time{}
	} else if p.without.IsZero() {
		p.without = now
	}
	noneComes := p.next == nil && (!wanted || p.failures >= proxyFailures)
	late := p.set && now.Sub(p.without) > p.role.wait+p.cfg.slack
	if p.current == nil && p.listeners != nil && (noneComes || late) {
		p.giveUp()
	}
	if p.next == nil && !now.Before(p.retryAt) && (p.current == nil && wanted || p.current != nil && (p.outdated || len(p.waiting) > 0 && !p.upgraded)) {
		p.startNext(ctx)
	}
	if p.current == nil && p.next == nil && !wanted {
		p.answerUpgrades(errUnwanted)
	}
	p.handOver()
}

// lookAfter notes who has ended, is stuck, or has become ready.
func (p *Proxies) lookAfter(ctx context.Context, now time.Time) {
	if c := p.current; c != nil {
		if why := p.gone(c); why != "" {
			p.log.Warn("the "+p.role.name+" has stopped; starting a new one", "pid", c.pid, "why", why)
			p.current, p.outdated, p.without = nil, false, now
			p.failed(c, why, now)
		} else if p.failures > 0 && now.Sub(c.started) > proxySteady && p.next == nil && !p.outdated {
			p.failures = 0
		}
	}
	if n := p.next; n != nil {
		if why := p.gone(n); why != "" {
			p.next = nil
			p.failed(n, why, now)
			p.answerUpgrades(fmt.Errorf("the new proxy failed, so the old one keeps running: %s", why))
		} else if n.ready() {
			if p.current != nil {
				p.retire(ctx, p.current)
				p.outdated = false // It is of the program on disk, whichever that is.
			}
			p.current, p.next, p.failure = n, nil, ""
			p.upgraded = true
			p.log.Info("the "+p.role.name+" is serving", "pid", n.pid)
		} else if now.Sub(n.started) > p.role.syncWithin {
			why := fmt.Sprintf("it was killed because it had not synced after %s", p.role.syncWithin)
			p.log.Warn("the "+p.role.name+" did not become ready; starting a new one", "pid", n.pid, "why", why)
			if err := p.kill(n); err != nil {
				p.log.Error("failed to stop a proxy that did not become ready", "error", err)
			}
			p.next = nil
			p.failed(n, why, now)
			p.answerUpgrades(fmt.Errorf("the new proxy failed, so the old one keeps running: %s", why))
		}
	}
	p.retiring = slices.DeleteFunc(p.retiring, func(r *process) bool {
		if p.gone(r) == "" {
			if s := r.snapshot(); s.Version != "" && !s.Draining {
				p.drain(ctx, r)
			}
			return false
		}
		p.sockets.remove(r.number)
		return true
	})
	p.words().Trim()
}

// gone says why a process is of no use any more, and ends it if it has not ended; empty: it is well.
func (p *Proxies) gone(proc *process) string {
	if proc.hasExited() {
		return "it exited: " + sanitize(p.words().LastWords(proc.logFrom))
	}
	patience := p.role.silence
	proc.mu.Lock()
	if !proc.spoken {
		patience = max(patience, proxyFirstWord)
	}
	proc.mu.Unlock()
	if proc.silence() < patience {
		return ""
	}
	if err := p.kill(proc); err != nil {
		p.log.Error("failed to stop an unresponsive proxy", "error", err)
	}
	return fmt.Sprintf("it was killed because it did not respond for %s", patience)
}

// failed counts a process that has ended or was ended. One that has lived for long is followed at once.
func (p *Proxies) failed(proc *process, why string, now time.Time) {
	p.sockets.remove(proc.number)
	p.failure = why
	if now.Sub(proc.started) > proxySteady && proc.snapshot().Synced {
		p.failures, p.retryAt = 0, now
		return
	}
	p.fail(now)
}

func (p *Proxies) fail(now time.Time) {
	p.failures++
	p.retryAt = now.Add(proxyBackoff.After(p.failures))
}

// startNext starts a process, with listeners that there are or new ones.
func (p *Proxies) startNext(ctx context.Context) {
	if p.listeners == nil {
		listeners, err := openProxyListeners(ctx)
		if err != nil {
			p.failure = err.Error()
			p.fail(time.Now())
			return
		}
		p.listeners = listeners
		p.handOver()
	}
	next, err := p.start(ctx, p.listeners)
	if err != nil {
		p.log.Error("failed to start the "+p.role.name, "error", err)
		p.failure = err.Error()
		p.fail(time.Now())
		p.answerUpgrades(err)
		return
	}
	p.next = next
}

// handOver has connections come to the listeners. Those that come while the first proxy starts wait for it, or the clients of a service that has just been
// annotated would stay at L4 for as long as their connections last; after a failure they come when there is a proxy that takes them.
func (p *Proxies) handOver() {
	if p.set || p.listeners == nil || p.current == nil && p.failures > 0 {
		return
	}
	if p.pathErr = p.path.Set(p.listeners); p.pathErr == nil {
		p.set = true
	}
}

// giveUp stops sending connections to the listeners, and resets their backlog.
func (p *Proxies) giveUp() {
	if p.set {
		p.log.Warn("there is no "+p.role.name+": "+p.role.without, "why", p.failure)
	}
	if p.pathErr = p.path.Clear(); p.pathErr == nil {
		p.set = false
	}
	if p.next != nil { // It has the listeners, too.
		if err := p.kill(p.next); err != nil {
			p.log.Error("failed to stop a proxy that is not ready", "error", err)
		}
		p.failed(p.next, "it was not ready in time", time.Now())
		p.next = nil
	}
	closeAll(p.listeners)
	p.listeners = nil
}

// retire has a process finish what it has.
func (p *Proxies) retire(ctx context.Context, proc *process) {
	p.retiring = append(p.retiring, proc)
	p.drain(ctx, proc)
}

func (p *Proxies) drain(ctx context.Context, proc *process) {
	if err := proc.admin.drain(ctx); err != nil && ctx.Err() == nil {
		p.log.Debug("failed to tell a proxy to drain; will retry", "pid", proc.pid, "error", err)
	}
}

// publish shows others how things are.
func (p *Proxies) publish(wanted bool) {
	v := proxiesView{current: p.current, next: p.next, retiring: slices.Clone(p.retiring)}
	problem := func(format string, args ...any) { v.problems = append(v.problems, fmt.Sprintf(format, args...)) }
	switch {
	case p.current == nil && wanted && p.failure != "":
		problem("the %s does not run (%s); until it does, %s; see %s", p.role.name, p.failure, p.role.without, p.words().Path)
	case p.current == nil && wanted && time.Since(p.without) > proxyWithout:
		problem("the %s is not ready yet; until it is, %s; see %s", p.role.name, p.role.without, p.words().Path)
	case p.current != nil && p.failure != "" && p.failures > 0:
		problem("the %s could not be replaced, or has failed before (%s); see %s", p.role.name, p.failure, p.words().Path)
	}
	if p.pathErr != nil {
		problem("connections cannot be redirected to the %s, so %s: %v", p.role.name, p.role.without, p.pathErr)
	}
	if p.current != nil {
		for _, s := range p.current.snapshot().Problems {
			problem("%s: %s", p.role.name, s)
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.view = v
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
