package agent

import (
	"context"
	"log/slog"

	"causeway/agent/internal/services"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/version"
	"causeway/k8s"
	"causeway/k8s/watch"
	"causeway/observe/api"
)

// kubernetesPart is the source of this cluster's Services, if they come from
// Kubernetes. The API server need not be reachable yet.
type kubernetesPart struct {
	noClose
	cfg       Config
	log       *slog.Logger
	tables    *table.Tables
	refusals  *table.Refusals
	cilium    ciliumSetup
	clusterID identity.ClusterID
	balancer  *services.Deriver

	// source is nil if Services are declared through the local API.
	source *watch.Source
	// synced is closed once the API server's Services, if any, are known.
	synced <-chan struct{}
	// redirects is closed once the local redirects are known. It is nil if they are not ours.
	redirects <-chan struct{}
}

func (p *kubernetesPart) Start(_ context.Context, r *runner) (err error) {
	r.api.AddToStatus(func(s *api.Status) { s.Kubernetes = kubernetesStatus(p.source) })
	k := p.cfg.Kubernetes
	if !k.Enabled() {
		nothingToList := make(chan struct{})
		close(nothingToList)
		p.synced = nothingToList
		return nil
	}
	p.source, err = watch.Connect(k8s.Config{
		Kubeconfig: k.Kubeconfig, Context: k.Context, InCluster: k.InCluster,
		Node: p.cfg.nodeObject(), Cluster: p.cfg.Cluster.Name, ClusterID: uint8(p.clusterID),
		Chained: p.cfg.Cluster.Chained, RouteByAddress: p.cfg.Cluster.RouteByAddress,
		Tables: p.tables, Refusals: p.refusals, Version: version.Current(), Log: p.log, Cilium: p.cilium.primary,
		IgnoreExternalIPs: p.cfg.LoadBalancer.IgnoreExternalIPs,
	})
	if err != nil {
		return err
	}

	p.synced = p.source.Synced()
	if !p.cilium.primary {
		p.redirects = p.source.OnLocalRedirects(p.balancer.SetLocalRedirects)
	}
	r.Go(p.source.Run)
	return nil
}

func (p *kubernetesPart) problems() problem.List {
	if p.source == nil {
		return nil
	}
	return p.source.Problems()
}

// kubernetesStatus is nil without Kubernetes.
func kubernetesStatus(source *watch.Source) *api.Kubernetes {
	if source == nil {
		return nil
	}
	s := source.Status()
	return &api.Kubernetes{
		Connected: s.Connected, Synced: s.Synced, Server: s.Server, Version: s.Version, LastError: s.LastError,
	}
}
