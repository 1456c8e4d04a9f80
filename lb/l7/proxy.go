package l7

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"sync"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/gate"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/dns"
	"causeway/lb/l7/internal/filter"
	"causeway/lb/l7/internal/health"
	"causeway/lb/l7/internal/http1"
	"causeway/lb/l7/internal/http2"
	"causeway/lb/l7/internal/inspect"
	"causeway/lb/l7/internal/observe"
	"causeway/lb/l7/internal/silence"
	"causeway/lb/l7/state"
	"causeway/lb/routing/proxyrecord"
)

// engine serves a client's connection to its end, and closes it. It returns
// true instead when the client is idle.
type engine func(context.Context, *exchange.Env, *exchange.Client) (idle bool)

// engines holds a proxy's engines, which tests replace to observe their input.
type engines struct{ http1, http2 engine }

var defaultEngines = engines{http1.Serve, http2.Serve}

// proxy wires the parts of one Run, and leads each connection to its engine.
type proxy struct {
	cfg     Config
	engines engines
	env     *exchange.Env

	// The desired state, which the feed updates.
	feed      *feed
	table     *balance.Table
	gate      *gate.Gate
	own       gate.Gateway // a gateway proxy's own policies
	filters   *filter.Filters
	keys      *inspect.Keys
	keyLoader *keyLoader
	newPods   newPods

	acceptor *acceptor
	conns    *connSet
	dialer   *dialer
	dns      *dns.Proxy
	observer *observe.Observer
	records  *proxyrecord.Buffer
	admin    *adminAPI

	redirects *balance.Port
	// unrouted and serverTLS are for a gateway's connections.
	unrouted  *balance.Port
	serverTLS *tls.Config

	drain *drainSignal
	// ctx is canceled to abort the remaining connections.
	ctx   context.Context
	abort context.CancelFunc
}

func newProxy(cfg Config) (*proxy, error) {
	records := proxyrecord.NewBuffer()
	table := balance.NewTable()
	var lines *observe.AccessLog
	if cfg.AccessLogJSON {
		lines = observe.NewAccessLog()
	}

	observer, err := observe.New(observe.Config{
		Records: records, Log: cfg.Log, AccessLog: cfg.AccessLog, OTLP: cfg.OTLP,
		TracePercent: cfg.TracePercent,
		OTLPCAFile:   cfg.OTLPCAFile, Version: cfg.Release, Table: table, Gateway: cfg.Gateway,
		Lines: lines,
	})
	if err != nil {
		return nil, err
	}

	budget := newBudget(&cfg, fileLimit(), heapLimit())
	cfg.Limits.HTTP2Memory = budget.http2Memory
	conns, err := newConnSet(budget)
	if err != nil {
		observer.Close()
		return nil, err
	}

	p := &proxy{
		cfg: cfg, engines: defaultEngines, table: table, conns: conns,
		observer: observer, records: records,
		drain: newDrainSignal(),
	}
	p.ctx, p.abort = context.WithCancel(context.Background())
	p.gate, p.redirects = gate.New(cfg.OpenMaps, cfg.Log), p.table.Unbalanced(redirectPort)
	p.dialer = &dialer{
		table: p.table, redirects: p.redirects, timeout: cfg.Limits.ConnectTimeout,
		onward: cfg.DialOnward, conns: conns,
	}
	p.dialer.silence = silence.New(p.table, p.dialer.openProbe, cfg.Log)
	p.dns = &dns.Proxy{
		Gate: p.gate, Dial: p.dialer.dialDNS, Log: cfg.Log, Records: records,
		MaxPending: budget.queries,
	}
	p.filters = filter.New(p.ctx, filter.Config{
		Table: p.table, Observer: observer, Dial: p.dialer.dial, Log: cfg.Log,
		DialWithinShare: func(client state.Client, dial func() (net.Conn, error)) (net.Conn, error) {
			return p.dialer.withinShare(client.Address, nil, dial)
		},
	})
	if cfg.File == "" {
		p.filters.Names.Outside = outsideOf(cfg.Agent)
	}

	p.unrouted, p.serverTLS = p.table.Unbalanced(unrouted), p.filters.ServerConfig()
	p.keys = inspect.NewKeys(cfg.Log)
	p.keyLoader = &keyLoader{
		keys: p.keys, gate: p.gate, user: cfg.KeysUser, agent: cfg.Agent, log: cfg.Log,
	}
	p.feed = newFeed(p.table, p.applyRules, cfg.Log)
	p.env = &exchange.Env{
		Dial: p.dialer.dialWatched, Silence: p.dialer.silence,
		Observer: observer, Limits: cfg.Limits, Draining: p.drain.closing, Log: cfg.Log,
	}
	p.acceptor = newAcceptor(cfg.Listeners, p.accept, p.drain, cfg.Log)
	p.admin = &adminAPI{
		version: cfg.Version, gateway: cfg.Gateway, started: time.Now(), filters: p.filters,
		table: p.table, feed: p.feed, observer: observer, records: records,
		upstreams:   &conns.upstreams,
		connections: conns.count.Load, drain: p.drain, aborted: p.ctx.Done(), accessLog: lines,
		resources: p.resources, heapLimit: heapLimit(),
	}
	return p, nil
}

func (p *proxy) run(ctx context.Context) error {
	defer p.observer.Close()
	defer p.newPods.close()
	defer p.abort()
	defer p.acceptor.stop()
	admin, err := serveAdmin(&p.cfg, p.admin, p.acceptor)
	if err != nil {
		return err
	}
	defer admin.close()
	defer p.records.Close()
	defer p.admin.accessLog.Close()
	if p.cfg.Confine != nil {
		if err := p.cfg.Confine(); err != nil {
			return err
		}
	}

	var work sync.WaitGroup
	defer work.Wait()
	working, stop := context.WithCancel(p.ctx) // Keep reading the state while connections drain.
	defer stop()
	failed := make(chan error, 1)
	work.Go(func() {
		if err := p.readState(working); err != nil {
			failed <- err
		}
	})
	work.Go(func() { p.runTimers(working) })
	work.Go(func() { p.dialer.silence.Run(working) })
	work.Go(func() {
		if err := p.conns.idle.run(p.resume); err != nil {
			p.cfg.Log.Error("idle connections are no longer served; restart this proxy", "error", err)
		}
	})
	defer p.conns.closeIdle()

	left := p.cfg.DrainTime
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		return p.shutdown(p.cfg.StopTime)
	case <-p.drain.started:
		return p.shutdown(left)
	case <-p.feed.synced:
	}

	// Connections wait in the backlog until the first sync.
	if p.cfg.Standalone {
		work.Go(func() { p.listenToFrontends(working) })
	}

	p.acceptor.start()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		left = p.cfg.StopTime
	case <-p.drain.started:
	}

	// SIGTERM also shortens a drain that is under way.
	stopEarly := context.AfterFunc(ctx, func() { time.AfterFunc(p.cfg.StopTime, p.abort) })
	defer stopEarly()
	return p.shutdown(left)
}

// shutdown drains connections for at most left, and then aborts the rest.
func (p *proxy) shutdown(left time.Duration) error {
	p.drain.start()
	p.acceptor.stop()
	done := make(chan struct{})
	go func() {
		p.dns.Close()
		p.dialer.queries.closeIdle()
		p.conns.serving.Wait()
		close(done)
	}()
	timer := time.NewTimer(left)
	defer timer.Stop()
	select {
	case <-done:
		return nil
	case <-timer.C:
	case <-p.ctx.Done():
	}
	p.cfg.Log.Info("closing the remaining connections", "connections", p.conns.count.Load(), "after", left)
	p.abort()
	p.conns.closeAll()
	<-done
	return nil
}

// tickInterval is the interval between calls of Table.Tick.
const tickInterval = 100 * time.Millisecond

// runTimers runs the periodic work: table and gate ticks, idle timeouts and
// health checks.
func (p *proxy) runTimers(ctx context.Context) {
	var checks sync.WaitGroup
	checks.Go(func() { health.Run(ctx, p.table, p.dialer.dialAsNode, p.cfg.Log) })
	defer checks.Wait()
	ticker := time.NewTicker(tickInterval)
	defer ticker.Stop()
	shedder := shedder{conns: p.conns, heapLimit: heapLimit()}
	for {
		select {
		case now := <-ticker.C:
			p.table.Tick(now)
			p.gate.Tick()
			shedder.tick()
			p.conns.endExpired(now, p.cfg.Limits.IdleTimeout)
		case <-ctx.Done():
			return
		}
	}
}

// applyRules applies the updates that are not about ports and backends.
func (p *proxy) applyRules(updates []state.Update) error {
	p.records.Enable(p.table.Self().Flows)
	p.own.Apply(updates)
	p.filters.Apply(updates)
	p.resetUnrouted(updates)
	return errors.Join(p.applyPolicies(updates), p.keyLoader.apply(updates))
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
