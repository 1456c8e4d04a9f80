package clustermesh

import (
	"maps"
	"slices"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/kvstore"
)

// ownKeyTracker tracks this node's keys in the local etcd, for the Own and Disputed
// callbacks of a FollowerConfig. It belongs to the goroutine of Follower.Run.
type ownKeyTracker struct {
	cfg   *FollowerConfig
	scope *clusterScope

	keys map[string]struct{}
	// disputed holds the keys that another writer changed in this batch.
	disputed []string
	// due is true if Own must be called again once the cluster entry is known.
	due bool
}

// checkDispute records a key that this node published and another writer has
// since changed or deleted.
func (o *ownKeyTracker) checkDispute(c change) {
	if !o.scope.local || o.cfg.Disputed == nil {
		return
	}
	row, _, ok := o.cfg.Tables.Publications.Get(o.cfg.Tables.DB.ReadTxn(), o.cfg.Tables.Publications.ByKey(c.Key))
	if !ok || row.Status().Kind != table.Done {
		return
	}
	if c.Kind == kvstore.EventDelete || (row.Object.Value != string(c.Value) && o.scope.isOwn(c.Key, c.Value)) {
		o.disputed = append(o.disputed, c.Key)
	}
}

// report passes this node's keys in the local etcd to Own and Disputed.
func (o *ownKeyTracker) report(listed bool) {
	if !o.scope.local {
		return
	}
	if complete := o.scope.info != nil; o.cfg.Own != nil && (listed || (o.due && complete)) {
		o.due = !complete
		o.cfg.Own(o.list(), complete)
	}
	if len(o.disputed) > 0 {
		keys := o.disputed
		o.disputed = nil
		o.cfg.Disputed(keys)
	}
}

// list lists this node's keys in etcd.
func (o *ownKeyTracker) list() []string {
	keys := slices.Sorted(maps.Keys(o.keys))
	if o.scope.info != nil {
		keys = append(keys, identity.ClusterKey)
	}
	return keys
}
