package resets

import (
	"context"
	"log/slog"
	"net/netip"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/l7/state"
)

// ProxyFailback is proxy.Proxies.FailBack.
type ProxyFailback = func(context.Context, []state.Failback) (count int, behind []lb.PortKey, err error)

// FailbackConfig configures [Failbacks].
type FailbackConfig struct {
	Tables  *table.Tables
	Cluster string
	Log     *slog.Logger

	// Synced reports whether the tables have a cluster's current entries, and not only
	// those that the previous agent has saved.
	Synced func(cluster string) bool
	// Verify is pathcheck.Checker.Verify.
	Verify func(node identity.NodeName, since time.Time) bool
	// Selects is datapath.FrontendMap.Selects, and Reset is the datapath's ResetActive.
	Selects func(frontend lb.FrontendKey, cluster uint8) bool
	Reset   func(context.Context, func(lb.FrontendKey, netip.AddrPort) bool) (sockets, external int, err error)
	Proxies []ProxyFailback
}

// Failbacks leaves an active-passive Service with one writer. Whenever the order of a
// port with [lb.AnnotationFailoverStrict] selects a cluster anew, it resets the port's
// connections to the clusters after that one. It saves no state: a new agent sweeps
// once, which also covers a failback that happened while none was running.
//
// A sweep waits until new connections go to the selected cluster and its node has answered a
// probe, so that a client can reconnect at once. A new agent's first sweep begins after 3 s,
// once the agent has read its own cluster's etcd and the selected one's.
type Failbacks struct {
	cfg FailbackConfig

	// These belong to Run. dirty has the ports whose rows have changed, and due those
	// with a sweep left.
	ports      map[lb.PortKey]*strictPort
	byFrontend map[lb.FrontendKey]strictFrontend
	dirty, due map[*strictPort]struct{}
	// No sweep starts before holdUntil.
	holdUntil time.Time

	results
}

type strictFrontend struct {
	port *strictPort
	// proxy is the frontend's L7Target, which is no backend.
	proxy netip.AddrPort
}

// NewFailbacks returns a Failbacks that does nothing until it is run.
func NewFailbacks(cfg FailbackConfig) *Failbacks {
	return &Failbacks{
		cfg: cfg, ports: map[lb.PortKey]*strictPort{}, byFrontend: map[lb.FrontendKey]strictFrontend{},
		dirty: map[*strictPort]struct{}{}, due: map[*strictPort]struct{}{},
	}
}

// Run resets connections until ctx is done.
func (f *Failbacks) Run(ctx context.Context) error {
	f.holdUntil = time.Now().Add(settleTime)

	t := f.cfg.Tables
	follow := table.NewFollow(t,
		table.Each(t.Frontends, f.frontendChanged),
		table.Each(t.Routes, func(_ statedb.ReadTxn, r lb.Route, gone bool) error {
			f.routeChanged(r, gone, func(p *strictPort) *bool { return &p.hasRoute })
			return nil
		}),
		table.Each(t.RoutedPorts, func(_ statedb.ReadTxn, r lb.RoutedPort, gone bool) error {
			f.routeChanged(r.Route, gone, func(p *strictPort) *bool { return &p.isRouted })
			return nil
		}),
		table.While(t.Targets, func() bool { return len(f.ports) > 0 }, f.targetChanged, f.targetsMissed),
	)
	return follow.Run(ctx, func(read statedb.ReadTxn) (time.Time, error) {
		f.update(read, time.Now())
		return f.sweep(ctx, read), nil
	})
}

// touch returns a port, which it adds if necessary, and marks it as changed.
func (f *Failbacks) touch(key lb.PortKey) *strictPort {
	p := f.ports[key]
	if p == nil {
		p = newStrictPort(key)
		f.ports[key] = p
	}
	f.dirty[p] = struct{}{}
	return p
}

func (f *Failbacks) frontendChanged(_ statedb.ReadTxn, row lb.Frontend, gone bool) error {
	before := f.byFrontend[row.FrontendKey].port
	if before != nil {
		delete(f.byFrontend, row.FrontendKey)
		delete(before.frontends, row.FrontendKey)
		f.dirty[before] = struct{}{}
	}

	// A restricted frontend has connections only through the proxy.
	if gone || row.Split == nil || !row.Split.Strict || row.Protocol != l4.TCP || row.Restricted {
		return nil
	}
	p := f.touch(row.ServicePort)
	p.frontends[row.FrontendKey] = struct{}{}
	p.stale = p.stale || p != before
	p.setOrder(row.Split.Preference("").Failover)
	f.byFrontend[row.FrontendKey] = strictFrontend{port: p, proxy: row.L7Target}
	return nil
}

// routeChanged follows a row of one of the proxies' two tables. flag says whether a
// port has such a row.
func (f *Failbacks) routeChanged(row lb.Route, gone bool, flag func(*strictPort) *bool) {
	strict := row.Options.StrictFailover && !gone
	if !strict && f.ports[row.Port] == nil {
		return
	}

	p := f.touch(row.Port)
	*flag(p) = strict
	// The frontends have the same order, without the names of unknown clusters.
	if strict && len(p.frontends) == 0 {
		p.setOrder(row.Options.Failover)
	}
}

func (f *Failbacks) targetChanged(target lb.Target) {
	if p := f.ports[target.Port]; p != nil {
		p.changed[target.TargetKey] = struct{}{}
		f.dirty[p] = struct{}{}
	}
}

func (f *Failbacks) targetsMissed() {
	for key := range f.ports {
		f.touch(key).stale = true
	}
}

// update applies the changes, and schedules the sweeps that they call for.
func (f *Failbacks) update(read statedb.ReadTxn, now time.Time) {
	for p := range f.dirty {
		if len(p.frontends) == 0 && !p.isProxied() {
			delete(f.ports, p.key)
			delete(f.due, p)
			continue
		}

		if p.update(read, f.cfg.Tables) {
			p.since = now
			p.kernel = sweeps{left: kernelSweeps}
			p.proxies = sweeps{left: 1}
			f.due[p] = struct{}{}
		}
		if p.selected.Cluster == "" {
			delete(f.due, p)
		}
	}
	clear(f.dirty)
}
