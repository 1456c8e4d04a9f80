package agent

import (
	"context"
	"net/netip"

	"causeway/agent/internal/server"
	"causeway/clustermesh/table"
)

// metricsPart serves the Prometheus endpoint.
type metricsPart struct {
	cfg      Config
	tables   *table.Tables
	localAPI *localAPIPart

	port *server.MetricsPort
}

func (p *metricsPart) Start(_ context.Context, r *runner) (err error) {
	if p.port, err = server.OpenMetrics(p.cfg.Metrics.Listen); err != nil {
		return err
	}
	r.problems.Register(p.port.Problems)
	r.Go(func(ctx context.Context) error { return p.localAPI.server().ServeMetrics(ctx, p.port, p.isPeers) })
	return nil
}

// isPeers keeps the names of workloads from other clusters, whatever their scopes. On a Linux host,
// the administrator has chosen the address, often for a Prometheus in a peer.
func (p *metricsPart) isPeers(client netip.Addr) bool {
	return p.cfg.Kubernetes.Enabled() && p.tables.IsPeersSource(p.tables.DB.ReadTxn(), p.cfg.Cluster.Name, client)
}

func (p *metricsPart) Close() error {
	p.port.Close()
	return nil
}
