package agent

import (
	"context"
	"log/slog"
	"path/filepath"

	"causeway/agent/internal/hostservices"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/pods"
	"causeway/agent/internal/problems"
	"causeway/agent/internal/services"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/kvstore"
)

// hostServicesPart makes the host's own servers backends.
type hostServicesPart struct {
	noClose
	cfg      Config
	log      *slog.Logger
	tables   *table.Tables
	store    kvstore.Store
	channels *peers.Channels
	node     identity.Node
	declarer *services.Declarer
	pods     *pods.Pods
}

func (p *hostServicesPart) Start(_ context.Context, r *runner) error {
	manager, err := hostservices.New(hostservices.Config{
		Node: p.node, Tables: p.tables, Pods: p.pods, Services: p.declarer, Log: p.log,
		Synced:      p.channels.Own().IsRead,
		Connected:   func() bool { return p.store.Status().Connected },
		Held:        func() bool { return p.channels.Own().Follower.State().Held > 0 },
		PeersSynced: p.channels.PeersSynced,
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
