package clustermesh

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"causeway/identity"
	"causeway/internal/codec"
	"causeway/kvstore"
	"causeway/lb"
)

// An exporter gossips slices while etcd is down. Its successor may not have heard
// them, and then writes nothing if etcd already has the right backends. Peers would
// keep the gossiped ones, whose version is newer. So once the sync marker has a
// later term, they replace such slices with etcd's.

// servicesMarker is the value of the sync marker for a cluster's services.
type servicesMarker struct {
	identity.Heartbeat
	// Term is the exporter's.
	Term uint64 `json:"term,omitempty"`
}

func encodeServicesMarker(node string, term uint64, now time.Time) []byte {
	value, _ := json.Marshal(servicesMarker{identity.Heartbeat{At: now.UTC(), Node: node}, term}) // cannot fail
	return value
}

// markerTerm returns 0 for a malformed marker.
func markerTerm(value []byte) uint64 {
	var m servicesMarker
	_ = codec.Unmarshal(value, &m)
	return m.Term
}

// isSuperseded reports whether a gossip update is an earlier exporter's.
func (t *versionTracker) isSuperseded(key string, v identity.Version) bool {
	return v.Incarnation < t.exportTerm && lb.OfClusterKey(key)
}

// maySupersede reports whether a later marker could supersede an update to key.
func (t *versionTracker) maySupersede(key string) bool {
	return t.exportTerm != 0 && lb.OfClusterKey(key)
}

// superseded returns the keys that still have such an update.
func (t *versionTracker) superseded() map[string]bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	keys := map[string]bool{}
	for key, p := range t.pending {
		if t.isSuperseded(key, p.Version) {
			keys[key] = true
		}
	}
	return keys
}

// rereadSuperseded starts a second listing if one is needed.
func (t *versionTracker) rereadSuperseded(ctx context.Context) {
	if t.reread.listing == nil && len(t.superseded()) > 0 {
		t.reread.startListing(ctx, t.cfg.Store)
	}
}

// replaceSuperseded applies that listing, unless it is behind the main watch's marker.
func (f *Follower) replaceSuperseded(batch kvstore.Batch, open bool) {
	if open && !batch.Listed {
		return
	}

	f.versions.reread.stopListing()
	marker := identity.SyncedKey(f.Cluster, identity.ServicesMark)
	if !slices.ContainsFunc(batch.Events, func(ev kvstore.Event) bool {
		return ev.Key == marker && markerTerm(ev.Value) >= f.versions.exportTerm
	}) {
		return
	}

	txn := f.writeTxn()
	defer txn.Abort()
	keys := f.versions.superseded()
	for key := range keys {
		f.versions.removePending(key)
		f.delete(txn, key)
	}

	for _, ev := range batch.Events {
		if keys[ev.Key] && ev.Kind == kvstore.EventPut {
			f.put(txn, ev.Key, ev.Value)
		}
	}
	f.commit(txn)
	f.report(kvstore.Batch{})
}
