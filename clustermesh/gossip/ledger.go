package gossip

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	"causeway/identity"
)

// maxEntries limits each node's entries in the ledger, so that a peer cannot
// exhaust an agent's memory. A node has an address for each of its pods, and
// one or a few slices for each of their services. Its facts and verdicts have
// the same limit of their own, so that entries cannot keep them out.
const maxEntries = 8192

// ledger holds the newest delta of each key until etcd has it too, so that
// members can recover updates that they missed. It does not read the clock,
// verify signatures or use the network.
type ledger struct {
	entries map[string]*entry
	count   map[account]int
}

// account is what maxEntries applies to.
type account struct {
	signer   identity.NodeName
	liveness bool
}

func accountOf(d *Delta) account { return account{d.Signer(), d.isLiveness()} }

type entry struct {
	Delta
	at   time.Time // arrival time
	hash uint64
	// shared caches facts.Shared, which every sync needs of every speaker.
	shared bool
}

func newLedger() *ledger {
	return &ledger{entries: map[string]*entry{}, count: map[account]int{}}
}

// get returns the newest delta of a key, or nil.
func (l *ledger) get(key string) *Delta {
	if e := l.entries[key]; e != nil {
		return &e.Delta
	}
	return nil
}

// isNew reports whether d is newer than the stored delta.
func (l *ledger) isNew(d *Delta) bool {
	old := l.get(d.Key)
	return old == nil || d.newer(old)
}

// put stores d, which must be newer than the stored delta.
func (l *ledger) put(d Delta, now time.Time) error {
	charged := accountOf(&d)
	old := l.entries[d.Key]
	if (old == nil || old.Signer() != d.Signer()) && l.count[charged] >= maxEntries {
		return fmt.Errorf("%s: node %s has reached the limit of %d entries that are not in etcd yet",
			d.Key, d.Signer(), maxEntries)
	}
	l.drop(d.Key)
	l.count[charged]++
	e := &entry{Delta: d, at: now, hash: xxhash.Sum64(encode(&d))}
	if d.kind() == kindFacts {
		f, err := decodeFacts(&d)
		e.shared = err == nil && f.Shared
	}
	l.entries[d.Key] = e
	return nil
}

// hasSharedFacts reports whether a stored delta has facts for the mesh pool.
func (l *ledger) hasSharedFacts(d *Delta) bool {
	e := l.entries[d.Key]
	return e != nil && e.shared
}

func (l *ledger) drop(key string) {
	old := l.entries[key]
	if old == nil {
		return
	}
	charged := accountOf(&old.Delta)
	l.count[charged]--
	if l.count[charged] == 0 {
		delete(l.count, charged)
	}
	delete(l.entries, key)
}

// forget drops all deltas signed by a cluster's nodes.
func (l *ledger) forget(cluster string) {
	for key, e := range l.entries {
		if e.Cluster == cluster {
			l.drop(key)
		}
	}
}

// expire drops the entries that arrived before the given time and for which
// done returns true.
func (l *ledger) expire(before time.Time, done func(*Delta) bool) {
	for key, e := range l.entries {
		if e.at.Before(before) && done(&e.Delta) {
			l.drop(key)
		}
	}
}

// digests summarizes, by signer, the entries that may be shared.
func (l *ledger) digests(share func(*Delta) bool) []digest {
	by := map[identity.NodeName]*digest{}
	for _, e := range l.entries {
		if !share(&e.Delta) {
			continue
		}
		d := by[e.Signer()]
		if d == nil {
			d = &digest{Signer: e.Signer()}
			by[e.Signer()] = d
		}
		d.Count++
		d.Hash ^= e.hash
	}
	out := make([]digest, 0, len(by))
	for _, d := range by {
		out = append(out, *d)
	}
	slices.SortFunc(out, func(a, b digest) int { return cmp.Compare(a.Signer.String(), b.Signer.String()) })
	return out
}

// differing returns the signers for which another member's digest differs from
// this node's.
func (l *ledger) differing(theirs []digest, share func(*Delta) bool) (signers []identity.NodeName) {
	ours := map[identity.NodeName]digest{}
	for _, d := range l.digests(share) {
		ours[d.Signer] = d
	}
	for _, d := range theirs {
		if d.Count > 0 && ours[d.Signer] != d {
			signers = append(signers, d.Signer)
		}
	}
	return signers
}

// bySigners returns the entries of these signers that may be shared, ordered by key.
func (l *ledger) bySigners(signers []identity.NodeName, share func(*Delta) bool) []Delta {
	return byKey(l.signedBy(signers, share))
}

// signedBy is like bySigners, but neither copies nor sorts. Stored deltas never change, so the
// result can be read without the lock.
func (l *ledger) signedBy(signers []identity.NodeName, share func(*Delta) bool) (out []*Delta) {
	wanted := make(map[identity.NodeName]bool, len(signers))
	for _, signer := range signers {
		wanted[signer] = true
	}

	for _, e := range l.entries {
		if wanted[e.Signer()] && share(&e.Delta) {
			out = append(out, &e.Delta)
		}
	}
	return out
}

// byKey sorts deltas, and returns copies of them.
func byKey(deltas []*Delta) []Delta {
	slices.SortFunc(deltas, func(a, b *Delta) int { return cmp.Compare(a.Key, b.Key) })

	copies := make([]Delta, len(deltas))
	for i, d := range deltas {
		copies[i] = *d
	}
	return copies
}
