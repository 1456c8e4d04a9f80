package objects

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"causeway/kvstore"
	"causeway/lb"
	"causeway/lb/routing"
)

func (l *leader) noteAccess(r *routing.Route, gone bool) {
	for _, name := range l.access.Update(r, gone) {
		l.unpublished[name] = struct{}{}
	}
}

// publishControls tells peers which access controls the shared Services have, as
// the exporter does on Kubernetes.
func (l *leader) publishControls(ctx context.Context) error {
	tables := l.cfg.Tables
	for name := range l.unpublished {
		own := lb.ServiceView{Declared: tables.ServicesNamed(tables.DB.ReadTxn(), name)}.Of(l.cfg.Cluster)
		if own == nil || slices.Equal(own.Ports, own.WithControls(l.accessOf).Ports) {
			continue
		}
		// Whoever has changed or deleted the entry meanwhile causes another step.
		err := l.rewriteService(ctx, lb.ServiceKey(l.cfg.Cluster, name))
		if err != nil && !errors.Is(err, kvstore.ErrConflict) && !errors.Is(err, kvstore.ErrNotFound) {
			return fmt.Errorf("publishing the access controls of service %s: %w", name, err)
		}
	}
	clear(l.unpublished)
	return nil
}

func (l *leader) accessOf(name lb.Name) lb.Access {
	return routing.AccessOf(name, maps.Values(l.access))
}

func (l *leader) rewriteService(ctx context.Context, key string) error {
	entry, err := l.cfg.Store.Get(ctx, key)
	if err != nil {
		return err
	}
	service, err := lb.DecodeService(key, entry.Value)
	if err != nil {
		return nil // Agents reject and report the entry.
	}
	return l.cfg.Store.CompareAndSwap(ctx, key, entry.Revision, lb.EncodeService(service.WithControls(l.accessOf)))
}
