package l7

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"causeway/internal/routing/proxyrecord"
	"causeway/internal/trust/inspection"
	"causeway/lb/l7/balance"
	"causeway/lb/l7/dns"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/gate"
	"causeway/lb/l7/health"
	"causeway/lb/l7/http1"
	"causeway/lb/l7/http2"
	"causeway/lb/l7/internal/filter"
	"causeway/lb/l7/internal/inspect"
	"causeway/lb/l7/observe"
	"causeway/lb/l7/state"
	"causeway/lb/l7/translate"
)

// engine serves a client's connection to its end, and closes it. It returns
// true instead when the client is idle.
type engine func(context.Context, *exchange.Env, *exchange.Client) (idle bool)

// engines holds a proxy's engines, which tests replace to observe their input.
type engines struct{ http1, http2, translate engine }

var theEngines = engines{http1.Serve, http2.Serve, translate.Serve}

// proxy is the state of one Run.
type proxy struct {
	cfg     Config
	engines engines
	table   *balance.Table
	feed    *feed
	gate    *gate.Gate
	dns     *dns.Proxy
	detours *balance.Port
	filters *filter.Filters
	keys    *inspect.Keys
	// nextKeys have not been applied yet. Only the feed uses them.
	nextKeys *inspection.Keys
	// unrouted and serverTLS are for a gateway's connections.
	unrouted  *balance.Port
	serverTLS *tls.Config
	env       *exchange.Env
	observer  *observe.Observer
	records   *proxyrecord.Buffer
	started   time.Time

	draining  chan struct{}
	drainOnce sync.Once

	// life is canceled to abort the remaining connections.
	life context.Context
	cut  context.CancelFunc

	slots    chan struct{} // one per connection; nil means unlimited
	accepts  sync.WaitGroup
	serving  sync.WaitGroup
	count    atomic.Int64
	accepted chan struct{} // closed when the accept loops run

	idle      *idleSet
	upstreams upstreams

	mu        sync.Mutex
	listeners map[net.Listener]struct{}
	conns     map[net.Conn]struct{} // currently being served
}

func newProxy(cfg Config) (*proxy, error) {
	records := proxyrecord.NewBuffer()
	observer, err := observe.New(observe.Config{
		Records: records, Log: cfg.Log, AccessLog: cfg.AccessLog, OTLP: cfg.OTLP, TracePercent: cfg.TracePercent,
		Version: cfg.Version, Gateway: cfg.Gateway,
	})
	if err != nil {
		return nil, err
	}
	idle, err := newIdleSet()
	if err != nil {
		observer.Close()
		return nil, err
	}
	p := &proxy{
		idle: idle, cfg: cfg, engines: theEngines, table: balance.NewTable(), observer: observer,
		records: records, started: time.Now(),
		draining: make(chan struct{}), accepted: make(chan struct{}),
		listeners: map[net.Listener]struct{}{}, conns: map[net.Conn]struct{}{},
	}
	p.life, p.cut = context.WithCancel(context.Background())
	p.gate, p.detours = gate.New(cfg.OpenMaps, cfg.Log), p.table.Unbalanced(detours)
	p.dns = &dns.Proxy{Gate: p.gate, Dial: p.dialOnward, Log: cfg.Log, Records: records}
	p.filters = filter.New(p.life, filter.Config{Table: p.table, Observer: observer, Dial: p.dial, Log: cfg.Log})
	p.unrouted, p.serverTLS = p.table.Unbalanced(unrouted), p.filters.ServerConfig()
	p.keys = inspect.NewKeys(cfg.Log)
	p.feed = newFeed(p.table, p.applyRules, cfg.Log)
	p.env = &exchange.Env{Dial: p.dial, Observer: observer, Limits: cfg.Limits, Draining: p.draining, Log: cfg.Log}
	if cfg.Limits.Connections > 0 {
		p.slots = make(chan struct{}, cfg.Limits.Connections)
	}
	for _, l := range cfg.Listeners {
		p.listeners[l] = struct{}{}
	}
	return p, nil
}

func (p *proxy) run(ctx context.Context) error {
	defer p.observer.Close()
	defer p.cut()
	defer p.stopAccepting()
	admin, err := p.serveAdmin()
	if err != nil {
		return err
	}
	defer admin.close()
	defer p.records.Close()
	if p.cfg.Confine != nil {
		if err := p.cfg.Confine(); err != nil {
			return err
		}
	}

	var work sync.WaitGroup
	defer work.Wait()
	working, stop := context.WithCancel(p.life) // Keep reading the state while connections drain.
	defer stop()
	failed := make(chan error, 1)
	work.Go(func() {
		if err := p.readState(working); err != nil {
			failed <- err
		}
	})
	work.Go(func() { p.keepTime(working) })
	work.Go(func() {
		if err := p.idle.run(p.speaks); err != nil {
			p.cfg.Log.Error("idle connections are no longer served; restart this proxy", "error", err)
		}
	})
	defer p.closeIdle()

	left := p.cfg.DrainTime
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		return p.finish(p.cfg.StopTime)
	case <-p.draining:
		return p.finish(left)
	case <-p.feed.synced:
	}
	// Connections wait in the backlog until the first sync.
	if p.cfg.Standalone {
		work.Go(func() { p.listenToFrontends(working) })
	}
	p.startAccepting()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		left = p.cfg.StopTime
	case <-p.draining:
	}
	// SIGTERM also shortens a drain that is under way.
	stopEarly := context.AfterFunc(ctx, func() { time.AfterFunc(p.cfg.StopTime, p.cut) })
	defer stopEarly()
	return p.finish(left)
}

// finish drains connections for at most left, and then aborts the rest.
func (p *proxy) finish(left time.Duration) error {
	p.drain()
	p.stopAccepting()
	done := make(chan struct{})
	go func() {
		p.dns.Close()
		p.serving.Wait()
		close(done)
	}()
	timer := time.NewTimer(left)
	defer timer.Stop()
	select {
	case <-done:
		return nil
	case <-timer.C:
	case <-p.life.Done():
	}
	p.cfg.Log.Info("closing the remaining connections", "connections", p.count.Load(), "after", left)
	p.cut()
	p.closeConns()
	<-done
	return nil
}

// drain signals that the proxy is draining.
func (p *proxy) drain() { p.drainOnce.Do(func() { close(p.draining) }) }

func (p *proxy) isDraining() bool {
	select {
	case <-p.draining:
		return true
	default:
		return false
	}
}

// stopAccepting closes this process's listeners. Sockets shared with other
// processes stay open, with their backlog.
func (p *proxy) stopAccepting() {
	p.mu.Lock()
	for l := range p.listeners {
		l.Close()
		delete(p.listeners, l)
	}
	p.mu.Unlock()
	p.accepts.Wait()
}

func (p *proxy) closeIdle() {
	for _, c := range p.idle.close() {
		p.end(c)
	}
}

func (p *proxy) closeConns() {
	p.closeIdle()
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.conns {
		c.Close()
	}
}

// tickEvery is the interval between calls of Table.Tick.
const tickEvery = 100 * time.Millisecond

// keepTime runs the periodic work: table and gate ticks, idle timeouts and
// health checks.
func (p *proxy) keepTime(ctx context.Context) {
	var checks sync.WaitGroup
	checks.Go(func() { health.Run(ctx, p.table, p.dialAsNode, p.cfg.Log) })
	defer checks.Wait()
	ticker := time.NewTicker(tickEvery)
	defer ticker.Stop()
	for {
		select {
		case now := <-ticker.C:
			p.table.Tick(now)
			p.gate.Tick()
			for _, c := range p.idle.expired(now, p.cfg.Limits.IdleTimeout) {
				p.end(c)
			}
		case <-ctx.Done():
			return
		}
	}
}

// dialAsNode connects to a backend with the node's own identity.
func (p *proxy) dialAsNode(ctx context.Context, e *balance.Endpoint) (net.Conn, error) {
	return p.dial(ctx, e, state.Client{Identity: p.table.Self().HostIdentity})
}

// applyRules applies the updates that are not about ports and backends.
func (p *proxy) applyRules(updates []state.Update) error {
	p.records.Enable(p.table.Self().Flows)
	p.filters.Apply(updates)
	return errors.Join(p.applyPolicies(updates), p.applyKeys(updates))
}

func (p *proxy) readState(ctx context.Context) error {
	if p.cfg.File != "" {
		return p.feed.readFile(p.cfg.File)
	}
	if p.cfg.Agent == "" {
		return errors.New("the proxy has no state source: specify the agent's socket or a file")
	}
	p.feed.follow(ctx, p.cfg.Agent)
	return nil
}
