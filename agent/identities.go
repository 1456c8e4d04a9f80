package agent

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"causeway/agent/internal/pods"
	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/observe/api"
)

// identityInterval is how often this node reconciles its identities with etcd.
// sweepInterval is how often one node in the cluster collects unused
// identities. Collection takes two sweeps, so an identity survives an outage of
// that length.
const (
	identityInterval = 30 * time.Second
	sweepInterval    = 5 * time.Minute
)

// identitiesPart allocates the security identities of this node's pods.
type identitiesPart struct {
	noClose
	cfg       Config
	log       *slog.Logger
	tables    *table.Tables
	store     kvstore.Store
	clusterID identity.ClusterID

	allocator *identity.Allocator
	// used is the number of the cluster's identities at a revision of their table.
	used     int
	revision uint64
}

func (p *identitiesPart) Start(_ context.Context, r *runner) error {
	p.allocator = identity.NewAllocator(p.store, p.cfg.Cluster.Name, p.clusterID, p.cfg.Node.Name, p.log)
	r.ReportResources(p.usage)
	return nil
}

func (p *identitiesPart) usage() []api.ResourceUsage {
	identities := p.tables.Identities
	txn := p.tables.DB.ReadTxn()
	if revision := identities.Revision(txn); revision != p.revision {
		p.used = 0
		p.revision = revision
		first := fmt.Sprintf("%08d", identity.Compose(p.clusterID, 0))
		for row := range identities.LowerBound(txn, identities.ByKey(first)) {
			if row.Object.Number.Cluster() != p.clusterID {
				break
			}
			p.used++
		}
	}
	return []api.ResourceUsage{{
		Name: "identities", Used: p.used, Capacity: int(identity.MaxLocal - identity.MinLocal + 1),
		Lost: p.allocator.Rejected(),
	}}
}

// identityRenewalPart keeps the identities of this node's pods valid in etcd, and
// renumbers the pods whose identity has changed.
type identityRenewalPart struct {
	noClose
	log       *slog.Logger
	roster    *clustermesh.Roster
	allocator *identity.Allocator
	pods      *pods.Pods
}

func (p *identityRenewalPart) Start(_ context.Context, r *runner) error {
	r.Go(p.run)
	return nil
}

// run periodically reconciles this node's identities with etcd,
// and collects unused ones.
func (p *identityRenewalPart) run(ctx context.Context) error {
	confirm := time.NewTicker(identityInterval)
	defer confirm.Stop()
	sweep := time.NewTicker(sweepInterval)
	defer sweep.Stop()
	for {
		changes, err := p.allocator.Reconcile(ctx)
		if err != nil && ctx.Err() == nil {
			p.log.Debug("failed to confirm identities; will retry", "error", err)
		}
		for _, change := range changes {
			if err := p.pods.Renumber(change); err != nil {
				p.log.Error("failed to apply the endpoints' new identity",
					"labels", change.Labels, "error", err)
			}
		}
		select {
		case <-confirm.C:
		case <-sweep.C:
			if p.roster.Rank() > 0 {
				continue
			}
			if _, err := p.allocator.Sweep(ctx); err != nil && ctx.Err() == nil {
				p.log.Debug("failed to collect unused identities; will retry", "error", err)
			}
		case <-ctx.Done():
			return nil
		}
	}
}
