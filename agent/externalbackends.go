package agent

import (
	"context"
	"log/slog"
	"time"

	"causeway/agent/internal/external"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/pods"
	"causeway/agent/internal/problems"
	"causeway/clustermesh"
	"causeway/internal/wait"
	"causeway/k8s/watch"
	"causeway/tunnel/host"
)

// externalBackendsPart forwards peers' traffic to backends outside the pod network.
type externalBackendsPart struct {
	noClose
	cfg        Config
	log        *slog.Logger
	channels   *peers.Channels
	own        *clustermesh.Own
	external   *external.Directory
	kubernetes *watch.Source
	pods       *pods.Pods
}

func (p *externalBackendsPart) Start(_ context.Context, r *runner) error {
	keeper := external.NewSupervisor(external.Config{
		Directory: p.external, Pods: p.pods, HostPod: p.kubernetes.HostPod, Log: p.log,
		Complete: p.channels.OwnUsable(),
		Probe:    host.ProbeAsForwarder, Connections: host.ForwardedConnections,
	})
	r.problems.RegisterAt(problems.Forwarders, keeper.Problems)
	r.Go(keeper.Run, infallible(p.publishSecondaryIPs))
	return nil
}

// publishSecondaryIPs notices new interfaces, which the AWS VPC CNI attaches at any time.
func (p *externalBackendsPart) publishSecondaryIPs(ctx context.Context) {
	for len(p.cfg.Cluster.ExternalBackendCIDRs) > 0 && wait.Sleep(ctx, 2*time.Second) {
		if ips, err := p.external.SecondaryIPs(); err == nil {
			p.own.SetSecondaryIPs(ctx, ips)
		}
	}
}
