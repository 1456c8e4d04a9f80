package agent

import (
	"context"
	"net/netip"

	"golang.org/x/sync/errgroup"

	"causeway/agent/api"
	"causeway/agent/health"
	"causeway/k8s"
	"causeway/k8s/relay"
)

// setupKubernetes creates the source of this cluster's services, if they come
// from Kubernetes. The API server need not be reachable yet.
func (a *agent) setupKubernetes(ctx context.Context) (err error) {
	k := a.cfg.Kubernetes
	if !k.Enabled() {
		return nil
	}
	a.kubernetes, err = k8s.Connect(k8s.Config{
		Kubeconfig: k.Kubeconfig, Context: k.Context, InCluster: k.InCluster,
		Node: a.cfg.nodeObject(), Cluster: a.cfg.Cluster.Name, ClusterID: uint8(a.cfg.Cluster.ID),
		Chained: a.cfg.Cluster.Chained,
		Tables:  a.tables, Refusals: a.refusals, Version: Version, Log: a.log, Cilium: a.cilium.primary,
	})
	if err != nil {
		return err
	}
	a.kubernetes.OnNode(func(n k8s.OwnNode) {
		a.balancer.SetZone(n.Zone)
		a.transit.Kick()
		if n.There && a.cfg.Node.fromObject { // a cloud may assign or replace the ExternalIP at any time
			a.local.SetPublicAddress(ctx, a.cfg.publicAddress([]netip.Addr{n.ExternalIPv4, n.ExternalIPv6}))
		}
	})
	return nil
}

// followKubernetes starts watching the API server.
func (a *agent) followKubernetes(ctx context.Context, tasks *errgroup.Group) {
	if a.kubernetes == nil {
		return
	}
	tasks.Go(func() error { return a.kubernetes.Run(ctx) })
	tasks.Go(func() error { return a.serveRemoteUsers(ctx) })
	if a.cfg.Cluster.Chained {
		return // kube-proxy serves load balancers' health checks
	}
	last := health.ReadAnswers(a.cfg.Socket, a.log)
	checks, health := health.New(a.tables, a.node.NodeName(), a.kubernetes.Synced(), last,
		a.log), health.NewNode(a.cfg.Kubernetes.Healthz, a.tables, a.kubernetes, last, a.log)
	a.reconcilers.AskAs(api.ProblemListen, checks.Problems, health.Problems)
	tasks.Go(func() error { return checks.Run(ctx) })
	tasks.Go(func() error { return health.Run(ctx) })
}

// serveRemoteUsers serves users who reach the agent through the API server.
func (a *agent) serveRemoteUsers(ctx context.Context) error {
	alive := func() (names []string) {
		for _, n := range a.nodesOf(a.cfg.Cluster.Name) {
			names = append(names, n.Name)
		}
		return names
	}
	calls, err := relay.NewServer(a.kubernetes.REST(), a.cfg.Node.Name, alive, a.log)
	if err != nil {
		return err
	}
	tasks, ctx := errgroup.WithContext(ctx)
	local := a.api()
	tasks.Go(func() error { return calls.Run(ctx) })
	tasks.Go(func() error { return local.ServeFromAfar(ctx, calls.Listener(relay.Queries), false) })
	tasks.Go(func() error { return local.ServeFromAfar(ctx, calls.Listener(relay.Commands), true) })
	return tasks.Wait()
}

// ownStoreSynced handles the completion of the local etcd's initial listing. If
// services come from Kubernetes, their kernel state from the previous run is
// not known to be stale until Kubernetes has synced too.
func (a *agent) ownStoreSynced(ctx context.Context) {
	a.local.After(ctx, func() { wakeUp(a.life.complete) })
	if a.kubernetes == nil {
		a.markSynced(ctx, a.cfg.Cluster.ID)
		return
	}
	go func() { // do not block the follower
		for _, complete := range []<-chan struct{}{a.kubernetes.Synced(), a.pods.HostPorts()} {
			select {
			case <-complete:
			case <-ctx.Done():
				return
			}
		}
		a.markSynced(ctx, a.cfg.Cluster.ID)
	}()
}

// kubernetesStatus is nil without Kubernetes.
func kubernetesStatus(source *k8s.Source) *api.Kubernetes {
	if source == nil {
		return nil
	}
	s := source.Status()
	return &api.Kubernetes{
		Connected: s.Connected, Synced: s.Synced, Server: s.Server, Version: s.Version, LastError: s.LastError,
	}
}
