package datapath

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"sort"
	"time"

	"causeway/policy"
)

const (
	// minNameShare entries of a pod are never evicted, whatever the others have in use.
	minNameShare = 64
	// namesKeptPerAddress keeps a wildcard record from pinning a pod's whole share
	// with a single connection.
	namesKeptPerAddress = 256
	// noLink is no interface's index.
	noLink = 0
)

// nameEntry is what a sweep remembers of an entry.
type nameEntry[K any] struct {
	key     K
	peer    judgeNamedKey
	until   uint32
	written uint64
}

// podNames holds the entries of a pod that are worth keeping.
type podNames[K any] struct {
	inUse  int
	unused []*nameEntry[K] // oldest first
}

func (p *podNames[K]) len() int { return p.inUse + len(p.unused) }

// sweep removes expired entries and those of deleted pods, and counts the others.
// It evicts the oldest entries of pods that are over their share if the pod on the
// link needy wants room, or if the map is over its limit. It keeps the addresses of
// open connections in any case. The caller must hold sweepMu.
func (t *nameTable[K, V]) sweep(needy uint32) (usage Usage, err error) {
	if err := t.view.counters.open(); err != nil {
		return usage, err
	}

	t.mu.Lock()
	added := t.view.counters.get(t.added)
	clock := t.clock
	countedBefore := maps.Clone(t.byPod)
	t.mu.Unlock()

	entries, err := t.oldestFirst()
	ips := map[uint32]netip.Addr{} // read second, so that a new pod does not look deleted
	for key, ep := range t.view.endpoints.scan(&err) {
		ips[ep.Ifindex] = key.Address.addr()
	}

	if err != nil {
		return usage, err
	}

	evicts := len(entries) > t.limit || (needy != noLink && len(entries) > t.limit/5)
	pods, stale, err := t.classify(entries, ips, evicts)
	if err != nil {
		return usage, err
	}

	var evicted []*nameEntry[K]
	if evicts {
		evicted = overShare(pods, t.limit, needy)
	}

	counts := map[uint32]int{}
	kept := map[judgeNamedKey]int{}
	for _, e := range entries {
		counts[e.peer.Link]++
		kept[e.peer]++
	}

	for i, e := range slices.Concat(stale, evicted) {
		if gone, err := t.removeUnlessRenewed(e); err != nil {
			return usage, err
		} else if gone {
			counts[e.peer.Link]--
			kept[e.peer]--
			if i >= len(stale) {
				t.view.counters.add(t.lost, 1)
			}
		}
	}

	usage.Capacity = t.limit
	for link, n := range counts {
		usage.Used += n
		if n > usage.HeaviestUsed {
			usage.Heaviest = ips[link]
			usage.HeaviestUsed = n
		}
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	if t.byPod == nil {
		t.written = map[judgeNamedKey]uint64{}
		t.retry = map[uint32]time.Time{}
	}

	for link, n := range t.byPod { // Entries from during the sweep may count twice, but never not at all.
		counts[link] += n - countedBefore[link]
	}

	t.byPod = counts
	t.removed = int64(added) - int64(usage.Used)
	maps.DeleteFunc(t.byPod, func(_ uint32, n int) bool { return n == 0 })
	maps.DeleteFunc(t.written, func(peer judgeNamedKey, at uint64) bool {
		return at <= clock && kept[peer] == 0
	})
	maps.DeleteFunc(t.retry, func(_ uint32, at time.Time) bool { return time.Now().After(at) })
	return usage, nil
}

// usage sweeps the map, if it exists.
func (t *nameTable[K, V]) usage() (Usage, error) {
	if t.m.MaxEntries() == 0 {
		return Usage{}, nil
	}
	t.sweepMu.Lock()
	defer t.sweepMu.Unlock()
	return t.sweep(noLink)
}

// counters includes the entries and losses of all processes.
func (t *nameTable[K, V]) counters() (added, lost uint64) {
	c := &t.view.counters
	_ = c.open() // usage reports the error.
	return c.get(t.added), c.get(t.lost)
}

func (t *nameTable[K, V]) oldestFirst() (entries []*nameEntry[K], err error) {
	var value V
	for key, v := range t.scan(&err) {
		e := &nameEntry[K]{key: key}
		value = v
		e.peer, e.until = t.describe(&e.key, &value)
		entries = append(entries, e)
	}

	t.mu.Lock()
	for _, e := range entries {
		e.written = t.written[e.peer]
	}
	t.mu.Unlock()

	slices.SortFunc(entries, func(a, b *nameEntry[K]) int {
		return cmp.Or(cmp.Compare(a.written, b.written), cmp.Compare(a.until, b.until))
	})
	return entries, err
}

// classify groups entries by pod, apart from the stale ones, which allow nothing.
// It reads the connections only if an entry has expired or may be evicted.
func (t *nameTable[K, V]) classify(
	entries []*nameEntry[K], ips map[uint32]netip.Addr, evicts bool,
) (pods map[uint32]*podNames[K], stale []*nameEntry[K], err error) {
	now := uint32((uptime() - time.Second).Seconds()) // The programs' clock is coarse.
	expired := func(e *nameEntry[K]) bool { return e.until <= now }
	const never = ^uint32(0)
	began := map[judgeNamedKey]uint32{} // of each address's oldest connection
	for _, e := range entries {
		began[e.peer] = never
	}

	if evicts || slices.ContainsFunc(entries, expired) {
		err = t.view.eachConnection(func(q question) {
			if q.Direction == uint8(policy.Egress) && q.Began < began[q.Peer] {
				began[q.Peer] = q.Began
			}
		})
	}

	pods = map[uint32]*podNames[K]{}
	for link := range ips {
		pods[link] = &podNames[K]{}
	}

	names := map[judgeNamedKey]int{}
	for _, e := range entries {
		pod := pods[e.peer.Link]
		switch {
		case pod == nil:
			stale = append(stale, e)
		// A pinned map may have uncounted entries, with which one pod exceeds half of it.
		case e.until > began[e.peer] && names[e.peer] < namesKeptPerAddress && pod.inUse < t.limit/2:
			names[e.peer]++
			pod.inUse++
		case expired(e):
			stale = append(stale, e)
		default:
			pod.unused = append(pod.unused, e)
		}
	}
	return pods, stale, err
}

// overShare returns the entries to evict. All pods have the same share: the largest
// that leaves one more share free. A pod that exceeds it, or needs room, keeps 7/8
// of it, so that sweeps are rare.
func overShare[K any](
	pods map[uint32]*podNames[K], limit int, needy uint32,
) (evicted []*nameEntry[K]) {
	share := sort.Search(limit/4, func(below int) bool {
		total := below + 1
		for _, p := range pods {
			total += max(p.inUse, min(p.len(), below+1))
		}
		return total > limit
	})
	keep := max(share-share/8, minNameShare)
	for link, p := range pods {
		if p.len() > keep && (p.len() > share || link == needy) {
			// The pod may be about to connect to its newest addresses.
			old := max(len(p.unused)-minNameShare, 0)
			evicted = append(evicted, p.unused[:min(p.len()-keep, old)]...)
		}
	}
	return evicted
}

// removeUnlessRenewed reports whether the entry is gone.
func (t *nameTable[K, V]) removeUnlessRenewed(e *nameEntry[K]) (bool, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return removeIf(&t.table, e.key, func(value V) bool {
		_, until := t.describe(&e.key, &value)
		return until == e.until
	})
}
