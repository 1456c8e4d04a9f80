package agent

import (
	"context"
	"log/slog"

	"golang.org/x/sync/errgroup"

	"causeway/agent/internal/server"
	"causeway/clustermesh/table"
	"causeway/k8s/relay"
	"causeway/k8s/watch"
)

// remoteAPIPart serves users who reach the agent through the Kubernetes API server.
type remoteAPIPart struct {
	noClose
	cfg        Config
	log        *slog.Logger
	tables     *table.Tables
	server     *server.Server
	kubernetes *watch.Source
}

func (p *remoteAPIPart) Start(_ context.Context, r *runner) error {
	if p.kubernetes != nil {
		r.Go(p.serve)
	}
	return nil
}

func (p *remoteAPIPart) serve(ctx context.Context) error {
	alive := func() (names []string) {
		for _, n := range liveNodes(p.tables, p.cfg.Cluster.Name) {
			names = append(names, n.Name)
		}
		return names
	}
	calls, err := relay.NewServer(p.kubernetes.REST(), p.cfg.Node.Name, alive, p.log)
	if err != nil {
		return err
	}
	tasks, ctx := errgroup.WithContext(ctx)
	local := p.server
	tasks.Go(func() error { return calls.Run(ctx) })
	tasks.Go(func() error { return local.ServeRemote(ctx, calls.Listener(relay.Queries), false) })
	tasks.Go(func() error { return local.ServeRemote(ctx, calls.Listener(relay.Commands), true) })
	return tasks.Wait()
}
