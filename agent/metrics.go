package agent

import (
	"context"

	"causeway/agent/internal/server"
)

// metricsPart opens the port of the Prometheus endpoint.
type metricsPart struct {
	cfg Config

	port *server.MetricsPort
}

func (p *metricsPart) Start(_ context.Context, r *runner) (err error) {
	if p.port, err = server.OpenMetrics(p.cfg.Metrics.Listen); err != nil {
		return err
	}
	r.problems.Register(p.port.Problems)
	return nil
}

func (p *metricsPart) Close() error {
	p.port.Close()
	return nil
}
