package objects

import (
	"context"
	"fmt"

	"causeway/lb/globaldns"
	"causeway/lb/globaldns/declare"
)

// loadNames returns the registry of global DNS names, or nil if none is declared
// in this term.
func (o *Objects) loadNames(ctx context.Context) (*declare.Registry, error) {
	if len(o.cfg.DNSZones) == 0 {
		return nil, nil
	}
	stored, err := o.cfg.Store.List(ctx, globaldns.DeclarationsPrefix)
	if err != nil {
		return nil, fmt.Errorf("list the global DNS declarations: %w", err)
	}
	return declare.NewRegistry(stored), nil
}
