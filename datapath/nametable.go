package datapath

import (
	"errors"
	"fmt"
	"sync"
	"time"
)

// nameTable divides a map of DNS answers among pods. These are LRU maps,
// which would evict any pod's entries, so it keeps them from ever filling up.
//
// A pod may add an entry while it has less than a quarter of the map, and less
// than what is free. Otherwise it waits for a sweep (see namesweep.go), which other
// pods do not wait for. Every writer sweeps for itself, so none needs the agent.
//
// A map holds at least 8,128 entries, and an address matches up to 16 patterns.
type nameTable[K, V comparable] struct {
	table[K, V]
	view  *PolicyView
	limit int
	// describe returns an entry's pod and address, and its expiry in seconds since boot.
	describe    func(*K, *V) (peer judgeNamedKey, until uint32)
	added, lost nameCounter

	sweepMu sync.Mutex // taken before mu
	mu      sync.Mutex
	// byPod counts entries by interface index. It is nil until the first sweep, and
	// lacks what other processes have added since the last.
	byPod map[uint32]int
	// removed is the counter of added entries less those in the map.
	removed int64
	// written orders addresses by this process's last write. Expiry cannot: a fresh
	// answer with a short TTL expires before a stale one with a long TTL.
	written map[judgeNamedKey]uint64
	clock   uint64
	// retry has the earliest next sweep for pods to which one has brought no room.
	retry map[uint32]time.Time
}

// nameLimit leaves a margin for concurrent writers.
func nameLimit(cpus int) int { return usableEntries(namedMax-256, cpus) }

// overShareError means that a pod has no room left, and nothing to give up.
type overShareError struct{ entries int }

func (e overShareError) Error() string {
	return fmt.Sprintf("the pod has used up its share of the node's FQDN addresses, with %d in use",
		e.entries)
}

// OverShare identifies the error to the proxy, which does not import this package.
func (overShareError) OverShare() {}

func isOverShare(err error) bool { return errors.As(err, new(overShareError)) }

// update replaces an entry, which is zero if it is new, by the result of change.
func (t *nameTable[K, V]) update(key K, change func(V) V) error {
	peer, _ := t.describe(&key, new(V))
	err := t.tryUpdate(key, peer, change)
	if isOverShare(err) && t.maySweep(peer.Link) {
		err = t.sweepAndUpdate(key, peer, change)
	}
	if isOverShare(err) {
		t.view.counters.add(t.lost, 1)
	}
	return err
}

func (t *nameTable[K, V]) sweepAndUpdate(key K, peer judgeNamedKey, change func(V) V) error {
	t.sweepMu.Lock()
	defer t.sweepMu.Unlock()

	err := t.tryUpdate(key, peer, change) // The previous holder may have swept.
	if !isOverShare(err) || !t.maySweep(peer.Link) {
		return err
	}

	began := time.Now()
	if _, err := t.sweep(peer.Link); err != nil {
		return err
	}

	err = t.tryUpdate(key, peer, change)
	t.mu.Lock()
	defer t.mu.Unlock()
	// Nearly all of the pod's addresses are in use, so it would sweep continuously.
	if t.room(peer.Link) <= t.byPod[peer.Link]/32 {
		t.retry[peer.Link] = time.Now().Add(max(time.Second, 20*time.Since(began)))
	}
	return err
}

func (t *nameTable[K, V]) maySweep(link uint32) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return time.Now().After(t.retry[link])
}

func (t *nameTable[K, V]) tryUpdate(key K, peer judgeNamedKey, change func(V) V) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	before, exists, err := t.get(key)
	if err != nil {
		return err
	}

	// An inherited map may be full, and then even replacing an entry evicts others.
	if t.byPod == nil || (!exists && t.room(peer.Link) <= 0) {
		return overShareError{t.byPod[peer.Link]}
	}

	t.clock++
	t.written[peer] = t.clock
	after := change(before)
	if after == before {
		return nil
	}
	if err := t.write(key, after); err != nil || exists {
		return err
	}

	t.byPod[peer.Link]++
	t.view.counters.add(t.added, 1)
	return nil
}

// room is positive if a pod may add an entry. The caller must hold mu.
func (t *nameTable[K, V]) room(link uint32) int {
	used := int(int64(t.view.counters.get(t.added)) - t.removed)
	return min(t.limit/4, t.limit-used) - t.byPod[link]
}
