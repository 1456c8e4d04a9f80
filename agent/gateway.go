package agent

import (
	"context"
	"path/filepath"
	"slices"
	"time"

	dto "github.com/prometheus/client_model/go"
	"golang.org/x/sync/errgroup"

	"causeway/agent/api"
	gatewayrows "causeway/agent/internal/gateway/rows"
	"causeway/agent/proxy"
	"causeway/lb"
)

// setupGateway creates the source of the gateway tables. Whenever
// a.gatewayRows.Complete changes, the reconcilers are asked to prune.
func (a *agent) setupGateway() error {
	a.gatewayRows = gatewayrows.New(gatewayrows.Config{
		Tables: a.tables, Store: a.own().Store, File: filepath.Join(a.cfg.StateDir, "gateway-rows.json"),
		Changed: a.reconcilers.Prune, Log: a.log,
	})
	a.reconcilers.AskAs(api.ProblemGateway, a.gatewayRows.Problems)
	return a.gatewayRows.Restore()
}

// startGateway serves the gateway rows in this cluster's etcd.
func (a *agent) startGateway(ctx context.Context, tasks *errgroup.Group) {
	tasks.Go(func() error { return a.gatewayRows.Run(ctx) })
	tasks.Go(func() error { return a.gatewayRows.Keep(ctx) })
	tasks.Go(func() error { return a.gatewayProxies.Run(ctx) })
	tasks.Go(func() error { return a.serveGatewayFeed(ctx) })
}

// gatewayDir holds the gateway proxy's sockets and log.
func (c *Config) gatewayDir() string { return filepath.Join(c.StateDir, "gateway") }

// setupGatewayProxy creates the gateway proxy's supervisor from the settings of
// the pods' proxy.
func (a *agent) setupGatewayProxy(cfg proxy.Config) (err error) {
	cfg.Gateway, cfg.Dir, cfg.Agent = true, a.cfg.gatewayDir(), proxy.GatewayFeedSocket(a.cfg.gatewayDir())
	a.gatewayProxies, err = proxy.New(cfg, a.datapath.Gateway(), a.gatewayWanted, a.log)
	return err
}

// gatewayWanted reports whether a gateway proxy must be started. One that is
// running is left alone in any case.
func (a *agent) gatewayWanted() (bool, <-chan struct{}) {
	gateways, changed := a.tables.Gateways.AllWatch(a.tables.DB.ReadTxn())
	for row := range gateways {
		if row.Object.Serves(lb.TCP) {
			return a.gatewayRows.Whole(), changed
		}
	}
	return false, changed
}

// serveGatewayFeed configures gateway proxies until ctx is done. A node that
// cannot do so still serves everything else.
func (a *agent) serveGatewayFeed(ctx context.Context) error {
	listener, err := proxy.ListenGatewayFeed(proxy.GatewayFeedSocket(a.cfg.gatewayDir()))
	if err != nil {
		a.reconcilers.AskAs(api.ProblemGateway, func() []string {
			if wanted, _ := a.gatewayWanted(); !wanted {
				return nil
			}
			return []string{
				"this node cannot serve Gateways and Ingresses: " + err.Error() + "; fix that and restart the agent",
			}
		})
		return nil
	}
	started := time.Now()
	self := proxy.GatewaySelf(a.node)
	self.Flows = a.cfg.Flows.On()
	feed := &proxy.Feed{
		Gateway: true, Tables: a.tables, Certificates: a.gatewayRows.Certificates(),
		Self: self, RTTs: a.roundTrips, Derived: a.balancer.After,
		Ready: func(knows bool) bool {
			// Without the Services, a new proxy is better than none, but it must not
			// replace one that has them.
			services := a.servicesRead() || !a.gatewayProxies.Serving() && time.Since(started) > peersGrace
			return services && a.gatewayRows.Whole() && a.storesRead(knows, started)
		},
	}
	return feed.Serve(ctx, listener)
}

// servicesRead reports whether the API server's Services, if any, are known.
func (a *agent) servicesRead() bool {
	if a.kubernetes == nil {
		return true
	}
	select {
	case <-a.kubernetes.Synced():
		return true
	default:
		return false
	}
}

// proxyMetrics returns the metrics of both proxies.
func (a *agent) proxyMetrics() []*dto.MetricFamily {
	return slices.Concat(a.proxies.Metrics(), a.gatewayProxies.Metrics())
}
