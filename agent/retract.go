package agent

import (
	"context"
	"log/slog"
	"path/filepath"

	"causeway/agent/internal/peers"
	"causeway/agent/internal/retract"
	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
)

// retractPart withdraws the previous agent's stale addresses and backends without etcd.
type retractPart struct {
	noClose
	cfg         Config
	log         *slog.Logger
	tables      *table.Tables
	channels    *peers.Channels
	origin      datapath.Origin
	node        identity.Node
	publishNews func(clustermesh.News)
}

func (p *retractPart) Start(_ context.Context, r *runner) error {
	cfg := retract.Config{
		Tables: p.tables, File: filepath.Join(p.cfg.StateDir, "backends.json"), Log: p.log,
		Rebooted: p.origin.Empty,
		Synced:   p.channels.OwnSynced(),
		Withdraw: func(key string, value []byte) {
			// The node's entry has this run's lowest version.
			p.publishNews(clustermesh.News{Key: key, Version: p.node.Version, Withdrawn: true, Value: value})
		},
	}
	r.Go(func(ctx context.Context) error { return retract.Run(ctx, cfg) })
	return nil
}
