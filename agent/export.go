package agent

import (
	"context"
	"log/slog"

	"golang.org/x/sync/errgroup"

	"causeway/agent/internal/services"
	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/identity/nodeapi"
	"causeway/internal/wait"
	"causeway/k8s/watch"
	"causeway/observe/api"
)

// exportPart publishes global Kubernetes Services to peers, and does the other
// cluster-wide work, if this agent is elected.
type exportPart struct {
	noClose
	cfg         Config
	log         *slog.Logger
	tables      *table.Tables
	boot        *bootPart
	credentials *credentialsPart
	store       *storePart
	node        *nodePart
	gatewayRows *gatewayRowsPart
	services    *servicesPart
	kubernetes  *kubernetesPart
	handover    *handoverPart
	policies    *policiesPart
	departed    *departedPart
	gossip      *gossipPart

	// exporter is nil without Kubernetes.
	exporter *clustermesh.Exporter
	// settledChanged are signaled when the result of Channels.Settled may have
	// changed.
	settledChanged [2]chan struct{}
}

func (p *exportPart) Start(_ context.Context, r *runner) error {
	if p.kubernetes.source == nil {
		p.gossip.exportSettled.set(func(string) bool { return true }) // Nothing is exported.
		return nil
	}
	p.settledChanged = [2]chan struct{}{make(chan struct{}, 1), make(chan struct{}, 1)}
	r.reconcilers.OnPrune(func() {
		for _, c := range p.settledChanged {
			wakeUp(c)
		}
	})
	synced := make(chan struct{})
	r.Go(func(ctx context.Context) error { p.awaitSources(ctx, synced); return nil })
	p.exporter = clustermesh.NewExporter(clustermesh.ExporterConfig{
		Cluster: p.cfg.info(p.node.info.ClusterID), Node: p.cfg.Node.Name, Store: p.store.client, Tables: p.tables,
		Synced: synced, External: p.node.external, Log: p.log,
		Tell:         p.gossip.publishNews,
		WhileLeading: p.lead,
		KnowsBackends: func() bool {
			return wait.IsClosed(p.kubernetes.synced) && wait.IsClosed(p.store.channels.OwnUsable())
		},
		Incarnation: func(node string) uint64 {
			return p.gossip.member.IncarnationOf(identity.NodeName{Cluster: p.cfg.Cluster.Name, Node: node})
		},
	})
	p.gossip.exportSettled.set(p.exporter.Settled)

	r.api.AddToStatus(func(s *api.Status) { s.Exporter = exporterStatus(p.exporter) })
	r.problems.Register(p.exporter.Problems, p.exporter.LeaderProblems)
	r.Go(p.exporter.Run)
	return nil
}

// awaitSources closes synced once the Services and their access controls are known.
// Saved rows do not count: they may lack a control that peers already know of.
func (p *exportPart) awaitSources(ctx context.Context, synced chan<- struct{}) {
	if !awaitClosed(ctx, p.gatewayRows.rows.FirstListing()) {
		return
	}

	awaitAddresses(ctx, p.store.channels, p.node.own) // They tell which backends are stale.

	// Without the other nodes' addresses, their forwarders would be withdrawn.
	if len(p.cfg.Cluster.ExternalBackendCIDRs) > 0 && !awaitClosed(ctx, p.store.channels.OwnUsable()) {
		return
	}

	if awaitClosed(ctx, p.kubernetes.synced) {
		close(synced)
	}
}

// lead runs the leader's tasks other than exporting, until ctx is done.
func (p *exportPart) lead(ctx context.Context) {
	tasks, ctx := errgroup.WithContext(ctx)
	f := &services.Findings{
		Tables: p.tables, View: p.services.balancer.View, Tell: p.kubernetes.source.Event, Grace: services.FindingGrace,
	}
	tasks.Go(func() error { return f.Run(ctx) })
	tasks.Go(func() error { return p.policies.enforcer.Lead(ctx) })
	tasks.Go(func() error { p.boot.recordShared(ctx, p.policies.enforcer.Shared); return nil })
	tasks.Go(func() error { return p.departed.removeDeleted(ctx) })
	mirror := watch.MirrorConfig{
		View: p.services.balancer.View, Settled: p.store.channels.Settled, Report: p.exporter.SetLeaderProblems,
		Unconfirmed: func() bool { return !p.store.client.Status().Connected },
	}
	if p.credentials.nodeAPI != nil {
		controller := &nodeapi.Exchange{Client: p.credentials.nodeAPI, Service: watch.MirrorService}
		defer controller.Close()
		mirror.Controller = controller.Do
	}
	imports := mirror
	if p.cfg.Cluster.Standby {
		imports.Handover = p.handover.unfinished
	}
	mirror.Changed = p.settledChanged[0]
	imports.Changed = p.settledChanged[1]
	tasks.Go(func() error { return p.kubernetes.source.Mirror(ctx, mirror) })
	tasks.Go(func() error { return p.kubernetes.source.Multicluster(ctx, imports) })
	if err := tasks.Wait(); err != nil {
		p.log.Error("failed to publish other clusters' state to Kubernetes", "error", err)
	}
}

func exporterStatus(e *clustermesh.Exporter) *api.Exporter {
	s := e.State()
	return &api.Exporter{Leader: s.Leader, Self: s.Self, Since: s.Since, Keys: s.Keys, LastError: s.LastError}
}
