package agent

import (
	"context"
	"log/slog"

	"causeway/agent/internal/health"
	"causeway/agent/internal/proxy"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/k8s/watch"
)

// healthChecksPart responds to load balancers' health checks, as kube-proxy does.
type healthChecksPart struct {
	noClose
	cfg            Config
	log            *slog.Logger
	tables         *table.Tables
	node           identity.Node
	kubernetes     *watch.Source
	gatewayProxies *proxy.Proxies
}

func (p *healthChecksPart) Start(_ context.Context, r *runner) error {
	source := p.kubernetes
	if source == nil {
		return nil
	}
	gateways := health.NewGateways(p.tables, p.gatewayProxies.Serving, p.log)
	r.problems.Register(gateways.Problems)
	r.Go(gateways.Run)
	if p.cfg.Cluster.Chained { // kube-proxy serves the others.
		return nil
	}
	last := health.ReadAnswers(p.cfg.Socket, p.log)
	services := health.New(p.tables, p.node.NodeName(), source.Synced(), last, p.log)
	node := health.NewNode(p.cfg.Kubernetes.Healthz, p.tables, source, last, p.log)
	kubeProxy := health.NewKubeProxy(source, last, p.log)
	r.problems.Register(services.Problems, node.Problems, kubeProxy.Problems)
	r.Go(func(ctx context.Context) error { return kubeProxy.Run(ctx, services, node) })
	return nil
}
