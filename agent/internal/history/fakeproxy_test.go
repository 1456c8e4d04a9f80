package history

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"causeway/lb"
	"causeway/lb/l7/state"
)

// tick is how often a node's clients send a request to each cluster.
const tick = 500 * time.Millisecond

// fakeProxy balances default/shop between east and west, and reports like the real one: it
// needs some failures for a verdict, tries a failing cluster only now and then, and forgets
// everything when it is replaced or has been idle.
type fakeProxy struct {
	mu sync.Mutex
	proxyWorld
	started  time.Time
	clusters map[string]*fakeCluster
	// failed has the times at which a request failed.
	failed []time.Time
}

// proxyWorld is what a test decides.
type proxyWorld struct {
	// broken lists the clusters that fail requests, and unhealthy those that fail health checks.
	broken, unhealthy []string
	idle, silent      bool
	// patience is the number of failures before a verdict.
	patience int
}

type fakeCluster struct {
	results
	inARow      int
	verdict     bool
	used, tried time.Time
}

func newFakeProxy(ctx context.Context) *fakeProxy {
	p := &fakeProxy{patience: 2}
	p.replace()
	go func() {
		for {
			select {
			case <-time.After(tick):
				p.serve()
			case <-ctx.Done():
				return
			}
		}
	}()
	return p
}

func (p *fakeProxy) set(change func(*proxyWorld)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change(&p.proxyWorld)
}

func (p *fakeProxy) fail(clusters ...string) { p.set(func(w *proxyWorld) { w.broken = clusters }) }

func (p *fakeProxy) replace() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.started = time.Now()
	p.clusters = map[string]*fakeCluster{"east": {}, "west": {}}
}

func (p *fakeProxy) serve() {
	p.mu.Lock()
	defer p.mu.Unlock()

	now := time.Now()
	nowhere := len(p.failing()) == len(p.clusters)
	for name, c := range p.clusters {
		if p.idle {
			c.verdict = c.verdict && now.Sub(c.used) < 2*time.Minute
			continue
		}
		c.used = now
		avoided := c.verdict && !nowhere && now.Sub(c.tried) < 5*time.Second
		if avoided || slices.Contains(p.unhealthy, name) {
			continue
		}

		c.tried = now
		c.requests++
		if !slices.Contains(p.broken, name) {
			c.inARow = 0
			c.verdict = false
			continue
		}
		c.failures++
		c.inARow++
		c.verdict = c.verdict || c.inARow >= p.patience
		p.failed = append(p.failed, now)
	}
}

func (p *fakeProxy) failing() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(p.clusters)), func(name string) bool { return !p.clusters[name].verdict })
}

// failedWithin reports whether a request has failed in a period.
func (p *fakeProxy) failedWithin(from, to time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.failed, func(at time.Time) bool { return !at.Before(from) && !at.After(to) })
}

func (p *fakeProxy) proxies() Proxies {
	return Proxies{Report: p.report, Failing: func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		return len(p.failing()) == 1 // What fails everywhere is not in a proxy's status.
	}}
}

func (p *fakeProxy) report(gateway bool) ([]state.PortStatus, time.Time, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case gateway:
		return nil, time.Time{}, nil
	case p.silent:
		return nil, p.started, context.DeadlineExceeded
	}

	port := state.PortStatus{Shares: map[string]float64{}, Failing: p.failing()}
	port.Route.Port.Service = lb.Name{Namespace: "default", Name: "shop"}
	for name, c := range p.clusters {
		b := state.BackendStatus{
			Requests: c.requests, Failures: c.failures, Failing: c.inARow >= 3, Unhealthy: slices.Contains(p.unhealthy, name),
		}
		b.Cluster = name
		b.Address = netip.AddrFrom4([4]byte{10, clusterIDs[name], 0, 5})
		port.Backends = append(port.Backends, b)
		port.Stats.Requests += c.requests

		if b.Unhealthy {
			port.Code = lb.CodeFailover
		} else {
			port.Shares[name] = 0.5
		}
	}
	return []state.PortStatus{port}, p.started, nil
}
