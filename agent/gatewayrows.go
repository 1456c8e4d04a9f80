package agent

import (
	"context"
	"log/slog"
	"path/filepath"

	"causeway/agent/internal/gateway/expiry"
	gatewayobjects "causeway/agent/internal/gateway/objects"
	gatewayrows "causeway/agent/internal/gateway/rows"
	"causeway/agent/internal/sections"
	"causeway/clustermesh/table"
	"causeway/internal/problem"
	"causeway/kvstore"
	"causeway/lb/routing/notices"
)

// gatewayRowsPart is the source of the gateway tables. Whenever rows.Complete
// changes, it asks the reconcilers to prune.
type gatewayRowsPart struct {
	noClose
	cfg            Config
	log            *slog.Logger
	tables         *table.Tables
	store          kvstore.Store
	lastKnown      *lastKnownPart
	gatewayObjects *gatewayobjects.Objects

	rows         *gatewayrows.Rows
	certificates *expiry.Inventory
}

func (p *gatewayRowsPart) Start(_ context.Context, r *runner) error {
	cfg := gatewayrows.Config{
		Tables: p.tables, Store: p.store, File: filepath.Join(p.cfg.StateDir, "gateway-rows.json"),
		Journal: p.lastKnown.open("gateway"), Changed: r.reconcilers.Prune, Log: p.log,
	}
	if !p.cfg.Kubernetes.Enabled() {
		cfg.AwaitSource = p.gatewayObjects.AwaitTranslated
	}

	p.rows = gatewayrows.New(cfg)
	r.Go(p.rows.Run, p.rows.Keep)

	p.certificates = &expiry.Inventory{Tables: p.tables, Secrets: p.rows.Certificates(), Listed: p.rows.Usable}
	r.problems.Register(p.certificates.Problems)
	r.api.AddReadings(func(readings *sections.Readings) error {
		readings.GatewayCertificates, _ = p.certificates.List()
		return nil
	})

	if p.cfg.Kubernetes.Enabled() {
		for _, topic := range []notices.Topic{notices.GatewayObjects, notices.Peerings} {
			fromController := &notices.Reader{Topic: topic}
			r.problems.Register(fromController.Problems)
			r.Go(infallible(func(ctx context.Context) { fromController.Run(ctx, p.store) }))
		}
	}
	return p.rows.Restore()
}

func (p *gatewayRowsPart) problems() problem.List { return p.rows.Problems() }
