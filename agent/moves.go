package agent

import (
	"context"
	"errors"
	"log/slog"

	"causeway/agent/internal/moves"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/vacate"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
)

// movesPart handles pod addresses that move between nodes.
type movesPart struct {
	noClose
	log      *slog.Logger
	tables   *table.Tables
	channels *peers.Channels
	bpf      *datapath.Datapath
	node     identity.Node
	vacate   *vacate.Guard
}

func (p *movesPart) Start(_ context.Context, r *runner) error {
	r.Go(p.run)
	return nil
}

func (p *movesPart) run(ctx context.Context) error {
	kernel, err := p.bpf.OpenMoves()
	if err != nil {
		return err
	}
	err = moves.Run(ctx, moves.Config{
		Tables: p.tables, Datapath: kernel, Node: p.node, Synced: p.channels.IsSynced, Log: p.log,
		Usable:    p.channels.IsUsable,
		Vacate:    p.vacate.Vacate,
		Connected: func() bool { return p.channels.Own().Store.Status().Connected },
	})
	return errors.Join(err, kernel.Close())
}
