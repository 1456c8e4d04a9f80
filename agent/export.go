package agent

import (
	"context"
	"log/slog"

	"golang.org/x/sync/errgroup"

	"causeway/agent/internal/external"
	gatewayrows "causeway/agent/internal/gateway/rows"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/policies"
	"causeway/agent/internal/services"
	"causeway/clustermesh"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/servicestate"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/identity/nodeapi"
	"causeway/internal/wait"
	"causeway/k8s/watch"
	"causeway/kvstore"
	"causeway/observe/api"
)

// exportPart publishes global Kubernetes Services to peers, and does the other
// cluster-wide work, if this agent is elected.
type exportPart struct {
	noClose
	cfg                Config
	log                *slog.Logger
	tables             *table.Tables
	boot               *bootPart
	nodeAPI            *nodeapi.Client
	store              kvstore.Store
	channels           *peers.Channels
	node               identity.Node
	own                *clustermesh.Own
	external           *external.Directory
	gatewayRows        *gatewayrows.Rows
	balancer           *services.Deriver
	kubernetes         *watch.Source
	kubernetesSynced   <-chan struct{}
	handoverUnfinished func() (bool, <-chan struct{})
	policies           *policies.Policies
	removeDeletedNodes task
	gossip             *gossip.Gossip
	publishNews        func(clustermesh.News)
	exportSettled      *callback[func(key string) bool]
	serviceStates      *servicestate.Publisher

	// exporter is nil without Kubernetes.
	exporter *clustermesh.Exporter
	// settledChanged are signaled when the result of Channels.Settled may have
	// changed.
	settledChanged [2]chan struct{}
}

func (p *exportPart) Start(_ context.Context, r *runner) error {
	if p.kubernetes == nil {
		p.exportSettled.set(func(string) bool { return true }) // Nothing is exported.
		return nil
	}
	p.settledChanged = [2]chan struct{}{make(chan struct{}, 1), make(chan struct{}, 1)}
	r.reconcilers.OnPrune(func() {
		for _, c := range p.settledChanged {
			wait.Notify(c)
		}
	})
	synced := make(chan struct{})
	r.Go(func(ctx context.Context) error { p.awaitSources(ctx, synced); return nil })
	p.exporter = clustermesh.NewExporter(clustermesh.ExporterConfig{
		Cluster: p.cfg.info(p.node.ClusterID), Node: p.cfg.Node.Name, Store: p.store, Tables: p.tables,
		Synced: synced, External: p.external, Log: p.log,
		Tell:         p.publishNews,
		WhileLeading: p.lead,
		KnowsBackends: func() bool {
			return wait.IsClosed(p.kubernetesSynced) && wait.IsClosed(p.channels.OwnUsable())
		},
		Incarnation: func(node string) uint64 {
			return p.gossip.IncarnationOf(identity.NodeName{Cluster: p.cfg.Cluster.Name, Node: node})
		},
	})
	p.exportSettled.set(p.exporter.Settled)

	r.api.AddToStatus(func(s *api.Status) { s.Exporter = exporterStatus(p.exporter) })
	r.problems.Register(p.exporter.Problems, p.exporter.LeaderProblems)
	r.Go(p.exporter.Run)
	return nil
}

// awaitSources closes synced once the Services and their access controls are known.
// Saved rows do not count: they may lack a control that peers already know of.
func (p *exportPart) awaitSources(ctx context.Context, synced chan<- struct{}) {
	if !awaitClosed(ctx, p.gatewayRows.FirstListing()) {
		return
	}

	awaitAddresses(ctx, p.channels, p.own) // They tell which backends are stale.

	// Without the other nodes' addresses, their forwarders would be withdrawn.
	if len(p.cfg.Cluster.ExternalBackendCIDRs) > 0 && !awaitClosed(ctx, p.channels.OwnUsable()) {
		return
	}

	if awaitClosed(ctx, p.kubernetesSynced) {
		close(synced)
	}
}

// lead runs the leader's tasks other than exporting, until ctx is done.
func (p *exportPart) lead(ctx context.Context) {
	tasks, ctx := errgroup.WithContext(ctx)
	f := &services.Findings{
		Tables: p.tables, View: p.balancer.View, Tell: p.kubernetes.Event, Grace: services.FindingGrace,
	}
	tasks.Go(func() error { return f.Run(ctx) })
	tasks.Go(func() error { p.serviceStates.Lead(ctx); return nil })
	tasks.Go(func() error { return p.policies.Lead(ctx) })
	tasks.Go(func() error { p.boot.recordShared(ctx, p.policies.Shared); return nil })
	tasks.Go(func() error { return p.removeDeletedNodes(ctx) })
	mirror := watch.MirrorConfig{
		View: p.balancer.View, Settled: p.channels.Settled, Report: p.exporter.SetLeaderProblems,
		Unconfirmed: func() bool { return !p.store.Status().Connected },
	}
	if p.nodeAPI != nil {
		controller := &nodeapi.Exchange{Client: p.nodeAPI, Service: watch.MirrorService}
		defer controller.Close()
		mirror.Controller = controller.Do
	}
	imports := mirror
	if p.cfg.Cluster.Standby {
		imports.Handover = p.handoverUnfinished
	}
	mirror.Changed = p.settledChanged[0]
	imports.Changed = p.settledChanged[1]
	tasks.Go(func() error { return p.kubernetes.Mirror(ctx, mirror) })
	tasks.Go(func() error { return p.kubernetes.Multicluster(ctx, imports) })
	if err := tasks.Wait(); err != nil {
		p.log.Error("failed to publish other clusters' state to Kubernetes", "error", err)
	}
}

func exporterStatus(e *clustermesh.Exporter) *api.Exporter {
	s := e.State()
	return &api.Exporter{Leader: s.Leader, Self: s.Self, Since: s.Since, Keys: s.Keys, LastError: s.LastError}
}
