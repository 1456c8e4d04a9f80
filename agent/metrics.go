package agent

import (
	"context"

	"causeway/agent/api"
	"causeway/agent/server"
)

// metricsPart serves the Prometheus endpoint.
type metricsPart struct {
	cfg      *Config
	localAPI *localAPIPart

	port *server.MetricsPort
}

func (p *metricsPart) Start(_ context.Context, r *runner) (err error) {
	if p.port, err = server.OpenMetrics(p.cfg.Metrics.Listen); err != nil {
		return err
	}
	r.Report(api.ProblemListen, p.port.Problems)
	r.Go(func(ctx context.Context) error { return p.localAPI.server().ServeMetrics(ctx, p.port) })
	return nil
}

func (p *metricsPart) Close() error {
	p.port.Close()
	return nil
}
