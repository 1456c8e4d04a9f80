package agent

import (
	"context"

	"causeway/clustermesh/table"
)

// tablesPart runs the database that holds the tables.
type tablesPart struct {
	tables *table.Tables
}

func (p *tablesPart) Start(context.Context, *runner) error {
	return p.tables.DB.Start()
}

func (p *tablesPart) Close() error { return p.tables.DB.Stop() }
