package agent

import (
	"context"
	"log/slog"
	"net"
	"net/netip"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"causeway/agent/internal/logtail"
	"causeway/agent/internal/server"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/version"
)

// socketPart opens the socket of the local API. Requests wait in its queue until all
// parts have started, unless the boot gate takes them.
type socketPart struct {
	cfg Config

	listener net.Listener
}

func (p *socketPart) Start(context.Context, *runner) (err error) {
	p.listener, err = server.Listen(p.cfg.Socket)
	return err
}

func (p *socketPart) Close() error {
	_ = p.listener.Close() // Serve has closed it, unless a part failed to start
	return nil
}

// localAPIPart serves the local API and the metrics. Other parts add their routes and
// sections through runner.api.
type localAPIPart struct {
	noClose
	cfg         Config
	log         *slog.Logger
	tables      *table.Tables
	socket      net.Listener
	metricsPort *server.MetricsPort
	node        identity.Node

	server *server.Server
}

func (p *localAPIPart) Start(_ context.Context, r *runner) error {
	p.server = server.New(server.Config{
		Node: p.node, Version: version.Current(), Tables: p.tables, Problems: &r.problems, Sections: &r.api,
		RecentLog: func() []byte { return logtail.Of(p.log) },
	})

	r.api.AddMetrics(func() []*dto.MetricFamily { return p.gather(r.metrics) })
	r.Go(func(ctx context.Context) error { return p.server.Serve(ctx, p.socket) })
	r.Go(func(ctx context.Context) error { return p.server.ServeMetrics(ctx, p.metricsPort, p.isPeers) })
	return nil
}

// isPeers keeps the names of workloads from other clusters, whatever their scopes. On a Linux host,
// the administrator has chosen the address, often for a Prometheus in a peer.
func (p *localAPIPart) isPeers(client netip.Addr) bool {
	return p.cfg.Kubernetes.Enabled() && p.tables.IsPeersSource(p.tables.DB.ReadTxn(), p.cfg.Cluster.Name, client)
}

// gather omits an invalid series, which would fail the whole scrape.
func (p *localAPIPart) gather(metrics prometheus.Gatherer) []*dto.MetricFamily {
	families, err := metrics.Gather()
	if err != nil {
		p.log.Debug("some flow metrics are invalid", "error", err)
	}
	return families
}
