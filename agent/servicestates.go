package agent

import (
	"context"
	"log/slog"

	"causeway/agent/internal/history"
	"causeway/clustermesh/servicestate"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/k8s/watch"
	"causeway/kvstore"
)

// serviceStatesPart gives the controller what it needs for the conditions of global Services.
type serviceStatesPart struct {
	noClose
	cfg        Config
	log        *slog.Logger
	tables     *table.Tables
	store      kvstore.Store
	history    *history.Recorder
	kubernetes *watch.Source

	publisher *servicestate.Publisher
}

func (p *serviceStatesPart) Start(_ context.Context, r *runner) error {
	p.publisher = servicestate.NewPublisher(servicestate.Config{
		Self:  identity.NodeName{Cluster: p.cfg.Cluster.Name, Node: p.cfg.Node.Name},
		Store: p.store, Tables: p.tables, Source: p.history, Log: p.log,
	})
	if p.kubernetes == nil {
		return nil
	}

	p.history.OnPass(p.publisher.Touch)
	r.Go(p.publisher.Report)
	return nil
}
