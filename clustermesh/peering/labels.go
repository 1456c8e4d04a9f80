package peering

import (
	"context"
	"fmt"

	"causeway/clustermesh/peering/records"
	"causeway/internal/clusterlabels"
	"causeway/internal/validate"
)

// SetLabels replaces the labels that this cluster assigns to a connected peer. The
// peer takes no part. It needs the CA key.
func (d *Decisions) SetLabels(ctx context.Context, peer string, labels clusterlabels.ClusterLabels) error {
	if err := validate.Name("cluster", peer); err != nil {
		return err
	}
	p, found, err := d.records.Get(ctx, peer)
	switch {
	case err != nil:
		return err
	case !found || p.State != records.Connected:
		return fmt.Errorf("cluster %s is not a connected peer: see clustermesh peers", peer)
	case p.Declared:
		return fmt.Errorf("peer %s is managed by a Peering resource: set spec.labels with kubectl edit peering %[1]s",
			peer)
	}
	return d.records.SetLabels(ctx, p.Peer, labels)
}

// applyLabels gives a peer the labels of its declaration. Invalid ones, which
// [declaration.Declaration.Check] reports, count as none.
func (r *Reconciler) applyLabels(ctx context.Context, t *declarationState, p records.Peer) error {
	labels, _ := clusterlabels.NewClusterLabels(t.Labels)
	if labels == p.Labels {
		return nil
	}
	t.relabeled = true
	t.followed = false
	return r.h.records.SetLabels(ctx, p, labels)
}
