package objects

import (
	"context"
	"errors"
	"fmt"

	"causeway/internal/globaldns"
	"causeway/internal/globaldns/declare"
	"causeway/internal/kv"
)

// loadNames returns the registry of global DNS names, or nil if none is declared
// in this term.
func (o *Objects) loadNames(ctx context.Context) (*declare.Registry, error) {
	if len(o.cfg.DNSZones) == 0 {
		return nil, nil
	}
	stored, err := o.cfg.Store.List(ctx, globaldns.DeclarationsPrefix)
	switch {
	case errors.Is(err, kv.ErrDenied):
		// An older etcd process does not grant the prefix. Gateways must not wait.
		o.cfg.Log.Error("global DNS names are not declared: upgrade clustermesh kvstore, and restart this agent",
			"error", err)
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("list the global DNS declarations: %w", err)
	}
	return declare.NewRegistry(stored), nil
}
