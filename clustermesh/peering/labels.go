package peering

import (
	"context"
	"fmt"

	"causeway/internal/clusterlabels"
	"causeway/internal/intent"
	"causeway/internal/validate"
)

// SetLabels replaces the labels that this cluster assigns to a connected peer. The
// peer takes no part. It needs the CA key.
func (d *Decisions) SetLabels(ctx context.Context, peer string, labels clusterlabels.ClusterLabels) error {
	if err := validate.Name("cluster", peer); err != nil {
		return err
	}
	p, found, err := d.records.get(ctx, peer)
	switch {
	case err != nil:
		return err
	case !found || p.State != Connected:
		return fmt.Errorf("cluster %s is not a connected peer: see clustermesh peers", peer)
	case p.Declared:
		return fmt.Errorf("peer %s is managed by a Peering resource: set spec.labels with kubectl edit peering %[1]s",
			peer)
	}
	return d.records.setLabels(ctx, p.Peer, labels)
}

func (r *recordStore) setLabels(ctx context.Context, p Peer, labels clusterlabels.ClusterLabels) error {
	err := r.decide(ctx, p.Name(), func(s *peerState) error {
		if s.record == nil || s.record.Connection() != p.Connection() {
			return fmt.Errorf("the connection with cluster %s changed meanwhile: try again", p.Name())
		}
		s.Labels.Set(intent.Labels{Connection: p.Connection(), Labels: labels}, r.Now())
		return nil
	})
	if err == nil {
		r.Log.Info("assigned labels to a peer", "cluster", p.Name(), "labels", labels)
	}
	return err
}

// applyLabels gives a peer the labels of its declaration. Invalid ones, which
// [Declaration.Check] reports, count as none.
func (r *Reconciler) applyLabels(ctx context.Context, t *declarationState, p Peer) error {
	labels, _ := clusterlabels.NewClusterLabels(t.Labels)
	if labels == p.Labels {
		return nil
	}
	t.relabeled = true
	t.followed = false
	return r.h.records.setLabels(ctx, p, labels)
}
