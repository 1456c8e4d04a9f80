package agent

import (
	"context"

	"golang.org/x/sync/errgroup"

	"causeway/agent/api"
	"causeway/agent/services"
	"causeway/clustermesh"
	"causeway/k8s"
)

// setupExporter creates this agent's exporter of global Kubernetes services.
func (a *agent) setupExporter() {
	if a.kubernetes == nil {
		return
	}
	a.settledChanged = [2]chan struct{}{make(chan struct{}, 1), make(chan struct{}, 1)}
	a.reconcilers.OnPrune(func() {
		for _, c := range a.settledChanged {
			wakeUp(c)
		}
	})
	a.exporter = clustermesh.NewExporter(clustermesh.ExporterConfig{
		Cluster: a.cfg.info(), Node: a.cfg.Node.Name, Store: a.own().Store, Tables: a.tables,
		Synced: a.kubernetes.Synced(), Log: a.log,
		Tell:      func(n clustermesh.News) { a.life.tell(n) },
		Meanwhile: a.leading,
	})
	a.reconcilers.AskAs(api.ProblemExport, func() []string { return exporterProblems(a.exporter.State()) })
}

// leading runs the leader's tasks other than exporting, until ctx is done.
func (a *agent) leading(ctx context.Context) {
	tasks, ctx := errgroup.WithContext(ctx)
	f := &services.Findings{
		Tables: a.tables, View: a.balancer.View, Tell: a.kubernetes.Event, Grace: services.FindingGrace,
	}
	tasks.Go(func() error { return f.Run(ctx) })
	tasks.Go(func() error { return a.policies.Lead(ctx) })
	tasks.Go(func() error { return a.forgetDeparted(ctx) })
	tasks.Go(func() error {
		return a.kubernetes.Mirror(ctx, k8s.MirrorConfig{
			View: a.balancer.View, Settled: a.channels.Settled, Changed: a.settledChanged[0],
		})
	})
	tasks.Go(func() error {
		return a.kubernetes.Multicluster(ctx, k8s.MirrorConfig{
			View: a.balancer.View, Settled: a.channels.Settled, Changed: a.settledChanged[1],
		})
	})
	if err := tasks.Wait(); err != nil {
		a.log.Error("failed to publish other clusters' state to Kubernetes", "error", err)
	}
}

// export starts the exporter, if there is one.
func (a *agent) export(ctx context.Context, tasks *errgroup.Group) {
	if a.exporter != nil {
		tasks.Go(func() error { return a.exporter.Run(ctx) })
	}
}

// exporterProblems describes the services that could not be exported.
func exporterProblems(s clustermesh.ExporterState) []string {
	if s.LastError == "" {
		return nil
	}
	return []string{"some services could not be exported: " + s.LastError}
}

// exporterStatus is nil without Kubernetes.
func exporterStatus(e *clustermesh.Exporter) *api.Exporter {
	if e == nil {
		return nil
	}
	s := e.State()
	return &api.Exporter{Leader: s.Leader, Self: s.Self, Since: s.Since, Keys: s.Keys, LastError: s.LastError}
}
