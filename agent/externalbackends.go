package agent

import (
	"context"
	"log/slog"
	"time"

	"causeway/agent/internal/external"
	"causeway/agent/internal/problems"
	"causeway/internal/wait"
	"causeway/tunnel/host"
)

// externalBackendsPart forwards peers' traffic to backends outside the pod network.
type externalBackendsPart struct {
	noClose
	cfg        Config
	log        *slog.Logger
	store      *storePart
	node       *nodePart
	kubernetes *kubernetesPart
	pods       *podsPart
}

func (p *externalBackendsPart) Start(_ context.Context, r *runner) error {
	keeper := external.NewSupervisor(external.Config{
		Directory: p.node.external, Pods: p.pods.manager, HostPod: p.kubernetes.source.HostPod, Log: p.log,
		Complete: p.store.channels.OwnUsable(),
		Probe:    host.ProbeAsForwarder, Connections: host.ForwardedConnections,
	})
	r.problems.RegisterAt(problems.Forwarders, keeper.Problems)
	r.Go(keeper.Run, infallible(p.publishSecondaryIPs))
	return nil
}

// publishSecondaryIPs notices new interfaces, which the AWS VPC CNI attaches at any time.
func (p *externalBackendsPart) publishSecondaryIPs(ctx context.Context) {
	for len(p.cfg.Cluster.ExternalBackendCIDRs) > 0 && wait.Sleep(ctx, 2*time.Second) {
		if ips, err := p.node.external.SecondaryIPs(); err == nil {
			p.node.own.SetSecondaryIPs(ctx, ips)
		}
	}
}
