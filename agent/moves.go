package agent

import (
	"context"
	"errors"
	"log/slog"

	"causeway/agent/internal/moves"
	"causeway/clustermesh/table"
)

// movesPart handles pod addresses that move between nodes.
type movesPart struct {
	noClose
	log      *slog.Logger
	tables   *table.Tables
	store    *storePart
	datapath *datapathPart
	node     *nodePart
	vacate   *vacatePart
}

func (p *movesPart) Start(_ context.Context, r *runner) error {
	r.Go(p.run)
	return nil
}

func (p *movesPart) run(ctx context.Context) error {
	kernel, err := p.datapath.bpf.OpenMoves()
	if err != nil {
		return err
	}
	err = moves.Run(ctx, moves.Config{
		Tables: p.tables, Datapath: kernel, Node: p.node.info, Synced: p.store.channels.IsSynced, Log: p.log,
		Usable:    p.store.channels.IsUsable,
		Vacate:    p.vacate.guard.Vacate,
		Connected: func() bool { return p.store.channels.Own().Store.Status().Connected },
	})
	return errors.Join(err, kernel.Close())
}
