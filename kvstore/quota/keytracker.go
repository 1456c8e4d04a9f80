package quota

import (
	"hash/maphash"
	"slices"
	"strings"

	"causeway/internal/packed"
	"causeway/kvstore"
	"causeway/kvstore/internal/protocol"
)

// Tracker tracks the keys that one watch has delivered. It reduces events
// and listings to the changes that are new to the reader, and enforces the
// quota: admitted keys stay, and the others are only counted. Values are stored
// as 64-bit hashes, which detect changes at a fixed size per key.
type Tracker struct {
	seed  maphash.Seed
	quota Quota
	keys  keyVersions
	bytes int64 // of the keys and values that were delivered
	// Excess counts the keys omitted because of the quota.
	Excess int
	// freed is true if quota has been released since the last listing.
	freed bool
}

type version struct {
	revision int64
	hash     uint64
	size     int // of key and value, in bytes
}

func NewTracker(quota Quota) *Tracker {
	return &Tracker{seed: maphash.MakeSeed(), quota: quota}
}

func (s *Tracker) version(e kvstore.Entry) version {
	return version{revision: e.Revision, hash: maphash.Bytes(s.seed, e.Value), size: len(e.Key) + len(e.Value)}
}

// Apply records an event, and returns the event to deliver, if any. It drops events
// that exceed the quota, and duplicates, which a resumed watch can produce. A key
// whose new value exceeds the quota is delivered as deleted. created reports whether
// a put created its key.
func (s *Tracker) Apply(ev kvstore.Event, created bool) (kvstore.Event, bool) {
	old, known := s.keys.get(ev.Key)
	if known && ev.Revision <= old.revision {
		return kvstore.Event{}, false
	}
	if ev.Kind == kvstore.EventDelete {
		if !known {
			s.Excess = max(0, s.Excess-1)
			return kvstore.Event{}, false
		}
		s.drop(ev.Key, old)
		return ev, true
	}
	now := s.version(ev.Entry)
	entries := s.keys.len()
	if !known {
		entries++
	}
	if s.quota.allows(entries, s.bytes-int64(old.size)+int64(now.size)) {
		s.freed = s.freed || now.size < old.size
		s.bytes += int64(now.size - old.size)
		s.keys.set(ev.Key, now)
		if !known && !created {
			s.Excess = max(0, s.Excess-1)
		}
		return ev, true
	}
	if known || created {
		s.Excess++
	}
	if !known {
		return kvstore.Event{}, false
	}
	s.drop(ev.Key, old)
	return kvstore.Event{Kind: kvstore.EventDelete, Key: ev.Key, Revision: ev.Revision}, true
}

func (s *Tracker) drop(key string, old version) {
	s.bytes -= int64(old.size)
	s.keys.delete(key)
	s.freed = true
}

// WantsListing reports whether omitted keys may fit now. Only a listing can
// find them.
func (s *Tracker) WantsListing() bool { return s.Excess > 0 && s.freed }

// Listing compares a paged listing with the delivered keys. Those keep their share
// of the quota as long as they exist, unless etcd was replaced.
type Listing struct {
	tracker     *Tracker
	sameStore   bool
	listed      packed.Builder[packed.NoTag]
	listedBytes int64
	record      versionRecord
	// puts continues chunks. One growing slice would be copied five times over.
	chunks    [][]kvstore.Event
	puts      []kvstore.Event
	confirmed int // tracked keys that are still there
	// entries and bytes are the quota in use: by listed, and by the tracked
	// keys that the listing has not reached yet.
	entries int
	bytes   int64
	full    bool // a key did not fit, so no later new key is admitted
	excess  int
}

// List begins a listing. In the same store, a key has changed if its revision has.
// After a wipe or restore, revisions are not comparable, so only values are
// compared.
func (s *Tracker) List(sameStore bool) *Listing {
	l := &Listing{tracker: s, sameStore: sameStore}
	if sameStore {
		l.entries = s.keys.len()
		l.bytes = s.bytes
	}
	return l
}

// Add takes the next entry, in the order of keys.
func (l *Listing) Add(e kvstore.Entry) {
	v := l.tracker.version(e)
	old, known := l.tracker.keys.get(e.Key)
	if known {
		l.confirmed++
	}
	kept := known && l.sameStore
	if kept {
		l.entries--
		l.bytes -= int64(old.size)
	}
	if (l.full && !kept) || !l.tracker.quota.allows(l.entries+1, l.bytes+int64(v.size)) {
		l.full = l.full || !kept
		l.excess++
		return
	}
	l.entries++
	l.bytes += int64(v.size)
	if !l.listed.Add(l.record.of(e.Key, v), packed.NoTag{}) {
		return // Sources reject pages that are out of order.
	}
	l.listedBytes += int64(v.size)
	if !known || old.hash != v.hash || (l.sameStore && old.revision != v.revision) {
		if len(l.puts) == protocol.ListPage {
			l.chunks = append(l.chunks, l.puts)
			l.puts = make([]kvstore.Event, 0, protocol.ListPage)
		}
		l.puts = append(l.puts, kvstore.Event{Kind: kvstore.EventPut, Entry: e})
	}
}

// Enough reports whether all further entries would only be counted.
func (l *Listing) Enough() bool { return l.full && l.confirmed == l.tracker.keys.len() }

// Finish completes a listing at revision, whose last rest entries were not added. It
// returns the difference from the delivered keys: deletions first, then puts, each
// in key order.
func (l *Listing) Finish(revision int64, rest int) []kvstore.Event {
	s := l.tracker
	var deletes []kvstore.Event
	now := keyVersions{l.listed.Tree()}
	for key := range s.keys.without(now) {
		deletes = append(deletes, kvstore.Event{Kind: kvstore.EventDelete, Key: key, Revision: revision})
	}
	// Deleted keys have held their share of the quota until now.
	s.freed = l.sameStore && len(deletes) > 0
	s.keys = now
	s.Excess = l.excess + rest
	s.bytes = l.listedBytes
	return slices.Concat(slices.Concat([][]kvstore.Event{deletes}, l.chunks, [][]kvstore.Event{l.puts})...)
}

// Replace applies a complete listing at once.
func (s *Tracker) Replace(entries []kvstore.Entry, revision int64, sameStore bool) []kvstore.Event {
	l := s.List(sameStore)
	byKey := func(a, b kvstore.Entry) int { return strings.Compare(a.Key, b.Key) }
	for _, e := range slices.SortedFunc(slices.Values(entries), byKey) {
		l.Add(e)
	}
	return l.Finish(revision, 0)
}
