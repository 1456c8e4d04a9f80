// Package restricted closes the remaining ways past a Service port's access
// control: kube-proxy, and the connections that were balanced at L4 before. It
// also reports the ports that are closed or can be bypassed, and keeps kube-proxy from
// the addresses that a Service's annotations exclude.
//
// It only reads tables, and reaches the kernel through functions. Package lb
// decides which frontends are restricted.
//
// If a Service or port is created or renamed later than its access control, it stays closed
// until the controller has seen it. A starting agent programs Services only after it has read
// their access controls, from etcd or else from its saved copy.
package restricted

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/lb"
	"causeway/tunnel/host"
)

const (
	// appliedPoll is how often a frontend is checked until the kernel has it.
	appliedPoll = 20 * time.Millisecond
	// retryInterval is the delay after an error. Connections are also reset a second
	// time after it, because a connect() may have been under way the first time.
	retryInterval = time.Second
)

// Config configures a [Watcher].
type Config struct {
	Tables  *table.Tables
	Cluster string
	// Complete is closed once the tables have all of the cluster's frontends.
	Complete <-chan struct{}
	// SetRules is tunnel.RestrictedRules.Set, and Reset is datapath's ResetUnproxied.
	SetRules func(to host.Restrictions, complete bool) (inherits bool, err error)
	Reset    func(context.Context, func(lb.FrontendKey, netip.AddrPort) bool) (int, error)
	// ProxyOutage returns why the L7 proxy does not serve, or "".
	ProxyOutage func() string
	// Cilium is set if Cilium may serve node ports.
	Cilium bool
	// Publish tells the controller of the ways that stay open on this node.
	Publish func(context.Context, []identity.Bypass)
	Log     *slog.Logger
}

// Watcher follows the restricted frontends.
type Watcher struct {
	cfg Config

	// These belong to Run. unswept holds the frontends that may have connections at
	// L4, and sweepAt is when to reset them again, or zero.
	rulesStale bool
	unswept    map[lb.FrontendKey]struct{}
	sweepAt    time.Time
	// sidecars holds the IDs of the pods that have one.
	sidecars  map[string]struct{}
	published []identity.Bypass

	mu                 sync.Mutex // Run reads without it.
	frontends          map[lb.FrontendKey]lb.Frontend
	rulesErr, resetErr error
	// withheld holds the frontends that may not use some peer's backends.
	withheld map[lb.FrontendKey]lb.Frontend
	// unexposed holds the excluded addresses of the local Services that have any.
	unexposed map[lb.Name][]lb.FrontendKey
}

// New returns a Watcher that has read nothing yet.
func New(cfg Config) *Watcher {
	return &Watcher{
		cfg: cfg, rulesStale: true, unswept: map[lb.FrontendKey]struct{}{}, frontends: map[lb.FrontendKey]lb.Frontend{},
		withheld: map[lb.FrontendKey]lb.Frontend{}, sidecars: map[string]struct{}{},
		unexposed: map[lb.Name][]lb.FrontendKey{},
	}
}

// Run works until ctx is done.
func (k *Watcher) Run(ctx context.Context) error {
	follow := table.NewFollow(k.cfg.Tables,
		table.Each(k.cfg.Tables.Frontends, k.onFrontend), table.Each(k.cfg.Tables.Endpoints, k.onEndpoint),
		table.Each(k.cfg.Tables.Services, k.onService))
	return follow.Run(ctx, func(read statedb.ReadTxn) (time.Time, error) {
		k.writeRules(read)
		again := k.sweep(ctx, read)
		if k.rulesStale && again.IsZero() {
			again = time.Now().Add(retryInterval)
		}
		k.publishBypasses(ctx)
		return again, nil
	})
}

func (k *Watcher) onFrontend(_ statedb.ReadTxn, f lb.Frontend, gone bool) error {
	k.noteWithheld(f, gone)
	_, was := k.frontends[f.FrontendKey]
	is := f.Restricted && !gone
	if !was && !is {
		return nil
	}
	k.rulesStale = true
	k.mu.Lock()
	defer k.mu.Unlock()
	if !is {
		delete(k.frontends, f.FrontendKey)
		if f.Withheld == "" {
			delete(k.unswept, f.FrontendKey)
		}
		return nil
	}
	k.frontends[f.FrontendKey] = f
	if !was {
		k.unswept[f.FrontendKey] = struct{}{}
	}
	return nil
}

func (k *Watcher) onService(_ statedb.ReadTxn, s lb.Service, gone bool) error {
	if gone {
		s.Unexposed = nil
	}
	if s.Cluster != k.cfg.Cluster || slices.Equal(s.Unexposed, k.unexposed[s.Name]) {
		return nil
	}

	k.rulesStale = true
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(s.Unexposed) == 0 {
		delete(k.unexposed, s.Name)
		return nil
	}
	k.unexposed[s.Name] = s.Unexposed
	return nil
}

func (k *Watcher) onEndpoint(_ statedb.ReadTxn, e identity.Endpoint, gone bool) error {
	delete(k.sidecars, e.ID())
	if e.Sidecar && !gone {
		k.sidecars[e.ID()] = struct{}{}
	}
	return nil
}

func (k *Watcher) publishBypasses(ctx context.Context) {
	var open []identity.Bypass
	if len(k.frontends) > 0 {
		if len(k.sidecars) > 0 {
			open = append(open, identity.BypassSidecars)
		}
		if k.rulesErr != nil || k.resetErr != nil {
			open = append(open, identity.BypassFailure)
		}
	}
	if !slices.Equal(open, k.published) {
		k.published = open
		k.cfg.Publish(ctx, open)
	}
}

func (k *Watcher) writeRules(read statedb.ReadTxn) {
	if !k.rulesStale {
		return
	}
	var rules host.Restrictions
	for key, f := range k.frontends {
		switch {
		case f.L7:
			rules.Proxied = append(rules.Proxied, key)
		case k.isNodePort(read, f):
			rules.NodePorts = append(rules.NodePorts, key)
		default:
			rules.Translated = append(rules.Translated, key)
		}
	}

	for _, keys := range k.unexposed {
		for _, key := range keys {
			if key.Address.IsValid() {
				rules.Translated = append(rules.Translated, key)
			} else {
				rules.NodePorts = append(rules.NodePorts, key)
			}
		}
	}

	inherits, err := k.cfg.SetRules(rules, wait.IsClosed(k.cfg.Complete))
	k.rulesStale = inherits || err != nil
	k.mu.Lock()
	defer k.mu.Unlock()
	k.rulesErr = err
}

func (k *Watcher) isNodePort(read statedb.ReadTxn, f lb.Frontend) bool {
	services := k.cfg.Tables.Services
	key := services.Key(lb.Service{Cluster: k.cfg.Cluster, Name: f.ServicePort.Service})
	row, _, ok := services.Get(read, services.ByKey(key))
	if !ok || f.Cluster != k.cfg.Cluster {
		return false
	}
	s := &row.Object
	return slices.ContainsFunc(s.Ports, func(p lb.ServicePort) bool {
		return p.NodePort == f.Port && p.Protocol == f.Protocol
	}) && !slices.Contains(s.ClusterIPs, f.Address) && !slices.Contains(s.ExternalIPs, f.Address)
}

// sweep resets the connections at L4, once the kernel admits no new ones. It returns
// when to call it again, or the zero time.
func (k *Watcher) sweep(ctx context.Context, read statedb.ReadTxn) (again time.Time) {
	frontends := k.cfg.Tables.Frontends
	applied := false
	for key := range k.unswept {
		row, _, ok := frontends.Get(read, frontends.ByKey(key.String()))
		switch {
		case ok && row.Status().Kind == table.Pending:
			return time.Now().Add(appliedPoll)
		case ok && row.Status().Kind == table.Failed:
			again = time.Now().Add(retryInterval)
		}
	}
	for key := range k.unswept {
		if row, _, ok := frontends.Get(read, frontends.ByKey(key.String())); !ok || row.Status().Kind == table.Done {
			delete(k.unswept, key)
			applied = true
		}
	}
	if applied || (!k.sweepAt.IsZero() && !time.Now().Before(k.sweepAt)) {
		k.sweepAt = time.Time{}
		if failed := k.reset(ctx); applied || failed {
			k.sweepAt = time.Now().Add(retryInterval)
		}
	}
	if !k.sweepAt.IsZero() {
		return k.sweepAt
	}
	return again
}

func (k *Watcher) reset(ctx context.Context) (failed bool) {
	withheld := k.withheldBackends()
	n, err := k.cfg.Reset(ctx, func(key lb.FrontendKey, backend netip.AddrPort) bool {
		if f, restricted := k.frontends[key]; restricted {
			return backend != f.L7Target
		}
		return withheld[portOf(k.withheld[key])][backend.Addr()]
	})
	if n > 0 {
		k.cfg.Log.Info("reset connections that bypassed a Service's new access control", "connections", n)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.resetErr = err
	return err != nil
}
