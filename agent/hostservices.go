package agent

import (
	"context"
	"log/slog"
	"path/filepath"

	"causeway/agent/internal/hostservices"
	"causeway/agent/internal/problems"
	"causeway/clustermesh/table"
)

// hostServicesPart makes the host's own servers backends.
type hostServicesPart struct {
	noClose
	cfg      Config
	log      *slog.Logger
	tables   *table.Tables
	store    *storePart
	node     *nodePart
	services *servicesPart
	pods     *podsPart
}

func (p *hostServicesPart) Start(_ context.Context, r *runner) error {
	manager, err := hostservices.New(hostservices.Config{
		Node: p.node.info, Tables: p.tables, Pods: p.pods.manager, Services: p.services.declarer, Log: p.log,
		Synced:      p.store.channels.Own().IsRead,
		Connected:   func() bool { return p.store.client.Status().Connected },
		Held:        func() bool { return p.store.channels.Own().Follower.State().Held > 0 },
		PeersSynced: p.store.channels.PeersSynced,
		File:        filepath.Join(p.cfg.StateDir, "host-services.json"),
	})
	if err != nil {
		return err
	}
	r.api.AddRoutes(manager.Handle)
	r.problems.RegisterAt(problems.HostServices, manager.Problems)
	r.Go(manager.Run)
	return nil
}
