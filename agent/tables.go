package agent

import (
	"context"

	"causeway/clustermesh/table"
)

// tablesPart runs the database that holds the tables, and the checks that judge them.
type tablesPart struct {
	tables   *table.Tables
	refusals *table.Refusals
}

func (p *tablesPart) Start(_ context.Context, r *runner) error {
	r.problems.RegisterRules(p.tables, p.refusals)
	return p.tables.DB.Start()
}

func (p *tablesPart) Close() error { return p.tables.DB.Stop() }
