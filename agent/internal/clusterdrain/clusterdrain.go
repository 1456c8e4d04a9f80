// Package clusterdrain drains and undrains the local cluster, and keeps the newest
// decision in effect across agent restarts and the loss of etcd's data.
//
// It owns the cluster's drain entry in etcd and a copy in the state directory.
// Followers turn the entry into a row, and package services applies that.
//
// If etcd loses its data, the agents restore the latest drain or undo that any of them has seen.
package clusterdrain

import (
	"context"
	"log/slog"
	"net/http"
	"time"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/kvstore/durable"
	"causeway/observe/api"
)

// applyWait bounds the wait for this node's tables to show a change.
const applyWait = 5 * time.Second

// Drainer manages the drain of one agent's cluster.
type Drainer struct {
	Cluster string
	Tables  *table.Tables
	// Store is the cluster's own etcd.
	Store kvstore.Store
	// File holds the newest entry, also of a drain that was undone.
	File string
	// Now dates decisions. The default is time.Now.
	Now func() time.Time
	Log *slog.Logger

	decisions *durable.Set
}

func (d *Drainer) key() string { return identity.DrainKey(d.Cluster) }

// current returns the cluster's row, and a channel that closes when it may have
// changed.
func (d *Drainer) current() (identity.Drain, <-chan struct{}) {
	rows, changed := d.Tables.Drains.AllWatch(d.Tables.DB.ReadTxn())
	for row := range rows {
		if row.Object.Cluster == d.Cluster {
			return row.Object, changed
		}
	}
	return identity.Drain{}, changed
}

// Routes returns the function that registers the local API's handlers. Their responses
// name those of peers that cannot learn of a change.
func (d *Drainer) Routes(peers func() []api.Peer) func(*http.ServeMux) {
	set := func(on bool) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			result, err := d.Set(r.Context(), r.PathValue("cluster"), on)
			if err == nil {
				result.UnreachablePeers = unreachable(peers())
			}
			api.Answer(w, result, err)
		}
	}

	return func(mux *http.ServeMux) {
		mux.Handle("POST "+api.PathClusterDrain+"/{cluster}", set(true))
		mux.Handle("DELETE "+api.PathClusterDrain+"/{cluster}", set(false))
	}
}

// Set drains or undrains the cluster, which must be the local one.
func (d *Drainer) Set(ctx context.Context, cluster string, on bool) (*api.ClusterDrainResult, error) {
	if cluster != d.Cluster {
		return nil, api.Invalid("this agent is in cluster %s, and a cluster can only drain itself: "+
			"use --context or --node to select an agent of %q",
			d.Cluster, cluster)
	}
	changed, err := d.store(ctx, on)
	if err != nil {
		return nil, api.Unavailable("cannot store the drain state in the etcd of cluster %s: %w", d.Cluster, err)
	}
	if changed {
		d.Log.Info("cluster drain changed", "drained", on)
	}
	d.await(ctx, on)
	result := d.describe()
	result.Drained = on
	result.Changed = changed
	return result, nil
}

// store records the decision, even if it changes nothing here: a node that is away may
// have a different one.
func (d *Drainer) store(ctx context.Context, on bool) (changed bool, err error) {
	known, err := d.decisions.Read(ctx)
	if err != nil {
		return false, err
	}

	// The previous decision may have come from a clock that is ahead.
	before := d.decode(known)
	drain := identity.Drain{Cluster: d.Cluster, Drained: on, Since: d.Now()}
	if next := before.Since.Add(time.Microsecond); drain.Since.Before(next) {
		drain.Since = next
	}
	return before.Drained != on, d.decisions.Change(ctx, map[string][]byte{"": identity.EncodeDrain(drain)})
}

// await returns when this node's table shows the state, or after applyWait.
func (d *Drainer) await(ctx context.Context, on bool) {
	ctx, cancel := context.WithTimeout(ctx, applyWait)
	defer cancel()
	for {
		drain, changed := d.current()
		if drain.Drained == on {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}
