// Package clusterdrain drains and undrains the local cluster, and keeps the newest
// decision in effect across agent restarts and the loss of etcd's data.
//
// It owns the cluster's drain entry in etcd and a copy in the state directory.
// Followers turn the entry into a row, and package services applies that.
package clusterdrain

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"time"

	"causeway/agent/api"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/kv"
)

// applyWait bounds the wait for this node's tables to show a change.
const applyWait = 5 * time.Second

// Drainer manages the drain of one agent's cluster.
type Drainer struct {
	Cluster string
	Tables  *table.Tables
	// Store is the cluster's own etcd.
	Store kv.Store
	// File holds the newest entry, also of a drain that was undone.
	File string
	// Peers lists the peers, and Older reports whether one ignores drains.
	Peers func() []api.Peer
	Older func(peer string) bool
	Log   *slog.Logger
}

func (d *Drainer) key() string { return identity.DrainKey(d.Cluster) }

// Restore puts the drain that the previous agent saw into the table, so that it
// applies before etcd responds. Call it before the followers start.
func (d *Drainer) Restore() error {
	value, err := os.ReadFile(d.File)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the cluster's drain state: %w", err)
	}
	drain, err := identity.DecodeDrain(d.key(), value)
	if err != nil {
		d.Log.Warn("ignoring the saved drain state; etcd decides", "file", d.File, "error", err)
		return nil
	}
	txn := d.Tables.DB.WriteTxn(d.Tables.Drains)
	defer txn.Abort()
	if _, err := table.Put(txn, d.Tables.Drains, drain, table.Equal); err != nil {
		return err
	}
	txn.Commit()
	return nil
}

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

// write replaces the entry if it has the revision, which is 0 for a missing one.
func (d *Drainer) write(ctx context.Context, drain identity.Drain, revision int64) error {
	return d.Store.Txn(ctx, []kv.Condition{{Key: d.key(), Revision: revision}},
		[]kv.Op{{Kind: kv.OpPut, Key: d.key(), Value: identity.EncodeDrain(drain)}})
}

// Handle registers the local API's handlers.
func (d *Drainer) Handle(mux *http.ServeMux) {
	for method, on := range map[string]bool{http.MethodPost: true, http.MethodDelete: false} {
		mux.HandleFunc(method+" "+api.PathClusterDrain+"/{cluster}", func(w http.ResponseWriter, r *http.Request) {
			result, err := d.Set(r.Context(), r.PathValue("cluster"), on)
			api.Answer(w, result, err)
		})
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
	for errors.Is(err, kv.ErrConflict) {
		changed, err = d.store(ctx, on)
	}
	if err != nil {
		return nil, api.Unavailable("cannot store the drain state in the etcd of cluster %s: %w", d.Cluster, err)
	}
	if changed {
		d.Log.Info("cluster drain changed", "drained", on)
	}
	d.await(ctx, on)
	result := d.describe()
	result.Drained, result.Changed = on, changed
	return result, nil
}

// store writes the entry, unless it already has the requested state.
func (d *Drainer) store(ctx context.Context, on bool) (changed bool, err error) {
	entry, err := d.Store.Get(ctx, d.key())
	if err != nil && !errors.Is(err, kv.ErrNotFound) {
		return false, err
	}

	before, _ := d.current()
	stored, err := identity.DecodeDrain(d.key(), entry.Value)
	if err == nil && stored.Drained == on && !stored.Since.Before(before.Since) {
		return false, nil
	}

	// The previous decision may have come from a clock that is ahead.
	drain := identity.Drain{Cluster: d.Cluster, Drained: on, Since: time.Now()}
	for _, earlier := range []time.Time{before.Since, stored.Since} {
		if !drain.Since.After(earlier) {
			drain.Since = earlier.Add(time.Microsecond)
		}
	}
	return before.Drained != on || entry.Revision != 0, d.write(ctx, drain, entry.Revision)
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
