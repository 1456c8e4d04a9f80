package clustermesh

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/lb"
)

// tombstoneTTL is how long the version of a deleted entry is remembered, so that
// late gossip does not restore it. Gossip keeps no entry for longer once etcd
// has it.
const tombstoneTTL = 10 * time.Minute

// maxTombstones limits the deleted entries remembered per channel. Beyond it, late
// gossip may restore an entry until its owner notices.
const maxTombstones = 100_000

// pendingUpdate is a gossip update that etcd has not delivered yet.
type pendingUpdate struct {
	node string // owner; empty for a cluster-owned slice
	identity.Version
	withdrawn bool
	at        time.Time
	// restored is true if only the previous run received the update, and absent if
	// etcd is then known not to have the key.
	restored, absent bool
}

// savedUpdate is a pendingUpdate in the journal.
type savedUpdate struct {
	Node string `json:"node,omitempty"`
	identity.Version
	Withdrawn bool `json:"withdrawn,omitempty"`
}

// tombstone is the version of an entry that was deleted.
type tombstone struct {
	identity.Version
	at time.Time
}

// versionTracker orders a cluster's updates from etcd and gossip, so that the newest
// version of an entry wins whichever delivers it first. Only the goroutine of
// Follower.Run modifies it, but any goroutine may call known and isPending.
type versionTracker struct {
	cfg   *FollowerConfig
	scope *clusterScope
	// exportTerm is the term in a peer's sync marker; see superseded.go.
	exportTerm uint64
	reread     secondListing
	// behindAt is when expire last found that etcd was not up to date.
	behindAt time.Time

	mu sync.Mutex
	// applied holds the versions of accepted slices and claims. Node and address
	// rows carry their own.
	applied map[string]identity.Version
	// pending holds the gossip updates that etcd has not delivered yet.
	pending map[string]pendingUpdate
	// tombstones holds recent deletions.
	tombstones map[string]tombstone
}

// known implements Follower.Known.
func (t *versionTracker) known(key string, v identity.Version, withdrawn bool) (known, gone bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if g, ok := t.tombstones[key]; ok && !v.Newer(g.Version) {
		return true, true
	}
	if p := t.pending[key]; p.restored && !p.withdrawn && p.Version == v {
		return false, false // gossip must hold it again, to withdraw it if its owner restarts without it
	}

	held, ok := t.version(t.cfg.Tables.DB.ReadTxn(), key)
	if withdrawn {
		return ok && held.Newer(v), false
	}
	return ok && !v.Newer(held), false
}

// version returns the version of a key's rows in the tables. The caller must
// hold mu.
func (t *versionTracker) version(txn statedb.ReadTxn, key string) (identity.Version, bool) {
	if v, ok := t.applied[key]; ok {
		return v, true
	}

	ip, ok := strings.CutPrefix(key, identity.AddressesPrefix(t.cfg.Cluster))
	if !ok {
		return identity.Version{}, false
	}

	address, err := t.scope.addressKey(ip)
	if err != nil {
		return identity.Version{}, false
	}

	row, _, ok := t.cfg.Tables.Addresses.Get(txn, t.cfg.Tables.Addresses.ByKey(address))
	if !ok {
		return identity.Version{}, false
	}
	return row.Object.Version, true
}

// advance records the version of an accepted slice or claim. It returns
// false if a newer version is already known.
func (t *versionTracker) advance(key string, version identity.Version) bool {
	if t.applied[key].Newer(version) {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.applied[key] = version
	return true
}

// remove forgets the version of a deleted slice or claim.
func (t *versionTracker) remove(key string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.applied, key)
}

// observePut reports whether to apply a put from etcd. It returns false if gossip
// has already withdrawn the entry.
func (t *versionTracker) observePut(key string, value []byte) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	p, pending := t.pending[key]
	g, gone := t.tombstones[key]
	if !pending && !gone {
		return true
	}

	stored, ok := identity.VersionOf(value)
	if !ok {
		return true // rejected later, with a reason
	}
	if pending && p.withdrawn && !stored.Newer(p.Version) {
		return false
	}

	if pending && !p.Newer(stored) {
		t.deletePending(key)
	} else if p.absent {
		p.absent = false
		t.pending[key] = p
	}

	if gone && stored.Newer(g.Version) {
		delete(t.tombstones, key)
	}
	return true
}

// observeDelete reports whether to apply a deletion from etcd. It returns false
// if gossip has delivered a newer version, which etcd is about to receive.
func (t *versionTracker) observeDelete(key string, now time.Time) bool {
	t.mu.Lock()
	p, pending := t.pending[key]
	if pending && (p.withdrawn || t.isSuperseded(key, p.Version)) {
		t.deletePending(key)
		pending = false
	} else if p.restored {
		p.absent = true
		t.pending[key] = p
	}

	v, held := t.version(t.cfg.Tables.DB.ReadTxn(), key)
	t.mu.Unlock()
	if pending {
		return false
	}

	if held {
		t.addTombstone(key, v, now)
	}
	return true
}

// observeSkipped notes a value that was written and deleted within one etcd
// batch. Gossip of that version must not outlive the deletion.
func (t *versionTracker) observeSkipped(key string, value []byte, now time.Time) {
	if v, ok := identity.VersionOf(value); ok && t.observePut(key, value) {
		t.addTombstone(key, v, now)
	}
}

// addTombstone records that version v of an entry was deleted.
func (t *versionTracker) addTombstone(key string, v identity.Version, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	// Gossip may have withdrawn a later version than etcd has delivered.
	if len(t.tombstones) < maxTombstones && !t.tombstones[key].Newer(v) {
		t.tombstones[key] = tombstone{v, now}
	}
}

// expire drops old tombstones. If etcd is up to date, it also drops pending
// withdrawals of entries that etcd never had.
func (t *versionTracker) expire(now time.Time, upToDate bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	maps.DeleteFunc(t.tombstones, func(_ string, g tombstone) bool {
		return now.Sub(g.at) > tombstoneTTL
	})
	if !upToDate {
		t.behindAt = now
		return
	}

	for key, p := range t.pending {
		electing := t.maySupersede(key) && now.Sub(t.behindAt) < tombstoneTTL
		if p.withdrawn && !electing && now.Sub(p.at) > orphanGrace {
			t.deletePending(key)
		}
	}
}

// addPending records an applied gossip update, until etcd delivers it too.
func (t *versionTracker) addPending(n News, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := pendingUpdate{node: n.Node, Version: n.Version, withdrawn: n.Withdrawn, at: now}
	if lb.OfClusterKey(n.Key) {
		p.node = "" // the slice outlives the node that sent it
	}
	t.pending[n.Key] = p
	if !t.scope.isExported(n.Key) {
		value, _ := json.Marshal(savedUpdate{p.node, p.Version, p.withdrawn}) // cannot fail
		t.cfg.Journal.Put(pendingPrefix+n.Key, value)
	}
}

// deletePending forgets a gossip update. The caller must hold mu.
func (t *versionTracker) deletePending(key string) {
	delete(t.pending, key)
	t.cfg.Journal.Delete(pendingPrefix + key)
}

// restorePending records a gossip update from the journal, so that an older
// listing does not undo it.
func (t *versionTracker) restorePending(key string, value []byte, now time.Time) {
	var saved savedUpdate
	if json.Unmarshal(value, &saved) != nil {
		return
	}
	if saved.Withdrawn {
		t.addTombstone(key, saved.Version, now)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pending[key] = pendingUpdate{
		node: saved.Node, Version: saved.Version, withdrawn: saved.Withdrawn, at: now,
		restored: true,
	}
}

// endRestored forgets the restored gossip updates, and returns the keys among them
// that etcd does not have.
func (t *versionTracker) endRestored() (absent []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for key, p := range t.pending {
		if p.restored && (p.absent || !t.maySupersede(key)) {
			t.deletePending(key)
		}
		if p.absent {
			absent = append(absent, key)
		}
	}
	return absent
}

func (t *versionTracker) isPending(key string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, pending := t.pending[key]
	return pending
}

func (t *versionTracker) removePending(key string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.deletePending(key)
}

// pendingOf lists a node's entries that only gossip has delivered.
func (t *versionTracker) pendingOf(node string) []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	var keys []string
	for key, p := range t.pending {
		if p.node == node {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}
