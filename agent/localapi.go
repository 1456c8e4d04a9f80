package agent

import (
	"context"
	"log/slog"
	"net"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"causeway/agent/internal/logtail"
	"causeway/agent/internal/server"
	"causeway/agent/internal/wallclock"
	"causeway/clustermesh/table"
	"causeway/internal/version"
)

// localAPIPart serves the local API on the agent's socket. Other parts provide the
// handlers, through runner.api.
type localAPIPart struct {
	cfg      Config
	log      *slog.Logger
	clock    wallclock.Clock
	tables   *table.Tables
	refusals *table.Refusals

	listener net.Listener
	// server must not be called before all parts have started.
	server func() *server.Server
}

func (p *localAPIPart) Start(_ context.Context, r *runner) (err error) {
	if p.listener, err = server.Listen(p.cfg.Socket); err != nil {
		return err
	}
	r.api.Version = version.Current()
	r.api.Now = p.clock.Now
	r.api.Tables = p.tables
	r.api.Refusals = p.refusals
	r.api.Problems = &r.problems
	r.problems.RegisterRules(p.tables, p.refusals)
	r.api.RecentLog = func() []byte { return logtail.Of(p.log) }
	r.api.FlowMetrics = func() []*dto.MetricFamily { return p.gather(r.metrics) }
	p.server = sync.OnceValue(func() *server.Server { return server.New(r.api) })
	r.Go(func(ctx context.Context) error { return p.server().Serve(ctx, p.listener) })
	return nil
}

func (p *localAPIPart) Close() error {
	_ = p.listener.Close() // Serve has closed it, unless a part failed to start
	return nil
}

// gather omits an invalid series, which would fail the whole scrape.
func (p *localAPIPart) gather(metrics prometheus.Gatherer) []*dto.MetricFamily {
	families, err := metrics.Gather()
	if err != nil {
		p.log.Debug("some flow metrics are invalid", "error", err)
	}
	return families
}
