package identity

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"causeway/kvstore"
)

// ErrExhausted means that all of a cluster's identities are in use.
var ErrExhausted = errors.New("no identity is free: all 65280 of the cluster are in use; use fewer distinct label sets")

// maxAttempts limits the retries of a write after a conflict. Each conflict
// means that another node made progress, so this many in a row indicate a
// different problem.
const maxAttempts = maxProbes + 64

// maxProbes is how many numbers are tried before all identities are listed to
// find a free one. With 80% in use, one allocation in a thousand gets that far.
const maxProbes = 32

// numLocal is the number of identities that a cluster can allocate.
const numLocal = uint32(MaxLocal - MinLocal + 1)

// registry reads and writes a cluster's identities in etcd on behalf of one
// node. It is stateless. An identity consists of three kinds of keys, which are
// changed only in transactions:
//
//	ids/NUMBER        → labels, for agents that watch the cluster
//	labels/HASH       → number, for lookups by labels
//	refs/NUMBER/NODE  a node's reference; leased
type registry struct {
	store   kvstore.Store
	cluster string
	id      ClusterID
	node    string
}

// allocate looks up or allocates the identity for labels, and stores the node's
// reference. It tries to allocate preferred first, unless that is 0. It may
// return a number with an error, in which case the reference may have been
// written.
func (r registry) allocate(ctx context.Context, labels Labels, preferred Number) (Number, error) {
	var probes uint32
	for range maxAttempts {
		n, err := r.joinExisting(ctx, labels)
		if errors.Is(err, kvstore.ErrConflict) {
			continue
		}
		if !errors.Is(err, kvstore.ErrNotFound) {
			return n, err
		}
		candidate := preferred
		held := preferred != 0
		if !held {
			if candidate, err = r.candidate(ctx, labels, probes); err != nil {
				return 0, err
			}
			probes++
		}
		err = r.create(ctx, labels, candidate, held)
		if !errors.Is(err, kvstore.ErrConflict) {
			return candidate, err
		}
		preferred = 0 // taken, or the labels were allocated meanwhile and the next joinExisting succeeds
	}
	return 0, fmt.Errorf("gave up after %d conflicts in etcd", maxAttempts)
}

// joinExisting adds the node's reference to the existing identity for labels. It
// returns ErrNotFound if there is none, and ErrConflict if it changed
// concurrently.
func (r registry) joinExisting(ctx context.Context, labels Labels) (Number, error) {
	entry, found, err := r.lookup(ctx, labels)
	if err != nil {
		return 0, err
	}
	err = r.store.Txn(ctx,
		[]kvstore.Condition{{Key: entry.Key, Revision: entry.Revision}},
		[]kvstore.Op{r.ref(found.Number)})
	return found.Number, err
}

// lookup reads the identity for labels.
func (r registry) lookup(ctx context.Context, labels Labels) (kvstore.Entry, Identity, error) {
	entry, err := r.store.Get(ctx, LabelsKey(r.cluster, labels))
	if err != nil {
		return entry, Identity{}, err
	}
	found, err := decodeLabels(entry.Key, entry.Value)
	switch {
	case err != nil:
		return entry, found, err
	case !maps.Equal(found.Labels, labels):
		return entry, found, fmt.Errorf("key %s holds different labels (%s): a hash collision, or a manual edit",
			entry.Key, found.Labels)
	case found.Number.Cluster() != r.id:
		return entry, found, fmt.Errorf("key %s: identity %d belongs to cluster %d, not %d",
			entry.Key, uint32(found.Number), found.Number.Cluster(), r.id)
	}
	return entry, found, nil
}

// create allocates n to labels. It returns ErrConflict if the labels already
// have an identity or n is taken. References to an unallocated number belong to
// nodes that are about to restore it after etcd lost data, so n also counts as
// taken then, unless this node holds it.
func (r registry) create(ctx context.Context, labels Labels, n Number, held bool) error {
	value := EncodeIdentity(Identity{Number: n, Labels: labels})
	conditions := []kvstore.Condition{
		{Key: LabelsKey(r.cluster, labels)},
		{Key: IdentityKey(r.cluster, n)},
	}
	if !held {
		conditions = append(conditions, kvstore.Condition{Key: RefsPrefix(r.cluster, n), Prefix: true})
	}
	return r.store.Txn(ctx, conditions, []kvstore.Op{
		{Kind: kvstore.OpPut, Key: LabelsKey(r.cluster, labels), Value: value},
		{Kind: kvstore.OpPut, Key: IdentityKey(r.cluster, n), Value: value},
		r.ref(n),
	})
}

func (r registry) ref(n Number) kvstore.Op {
	value := encode(struct {
		Node string `json:"node"`
	}{r.node})
	return kvstore.Op{Kind: kvstore.OpPut, Key: RefKey(r.cluster, n, r.node), Value: value, Leased: true}
}

// firstCandidate returns the first candidate identity for labels. It depends
// only on the labels, so that they tend to get the same number again, even
// after etcd has lost all its data.
func (r registry) firstCandidate(labels Labels) Number {
	sum := sha256.Sum256([]byte(labels.String()))
	return r.nth(binary.BigEndian.Uint32(sum[:]) % numLocal)
}

// candidate returns the number to try after that many were taken. The steps grow,
// because linear probing forms long runs of taken numbers.
func (r registry) candidate(ctx context.Context, labels Labels, taken uint32) (Number, error) {
	if taken >= maxProbes {
		return r.findFree(ctx, labels)
	}
	return r.nth(uint32(r.firstCandidate(labels)&0xffff-MinLocal) + taken*(taken+1)/2), nil
}

func (r registry) nth(i uint32) Number { return Compose(r.id, uint16(MinLocal)+uint16(i%numLocal)) }

// findFree returns a number that is neither allocated nor referenced, searching
// from the labels' first candidate.
func (r registry) findFree(ctx context.Context, labels Labels) (Number, error) {
	entries, err := r.store.List(ctx, IdentitiesPrefix(r.cluster))
	if err != nil {
		return 0, err
	}
	taken := make(map[Number]bool, len(entries))
	for _, e := range entries {
		if n, ok := r.numberOf(e.Key); ok {
			taken[n] = true
		}
	}
	start := uint32(r.firstCandidate(labels)&0xffff - MinLocal)
	for i := range numLocal {
		if n := r.nth(start + i); !taken[n] {
			return n, nil
		}
	}
	return 0, ErrExhausted
}

// numberOf returns the number in an ids/ or refs/ key.
func (r registry) numberOf(key string) (Number, bool) {
	rest, ok := strings.CutPrefix(key, IDsPrefix(r.cluster))
	if !ok {
		rest, ok = strings.CutPrefix(key, refsPrefix(r.cluster))
		if !ok {
			return 0, false
		}
		rest, _, _ = strings.Cut(rest, "/")
	}
	n, err := strconv.ParseUint(rest, 10, 24)
	return Number(n), err == nil
}

// isStored reports whether etcd maps labels to n and has the node's reference.
func (r registry) isStored(ctx context.Context, labels Labels, n Number) (bool, error) {
	_, found, err := r.lookup(ctx, labels)
	if err == nil && found.Number == n {
		_, err = r.store.Get(ctx, RefKey(r.cluster, n, r.node))
	}
	if errors.Is(err, kvstore.ErrNotFound) {
		return false, nil
	}
	return found.Number == n, err
}

// unref removes the node's reference to n.
func (r registry) unref(ctx context.Context, n Number) error {
	return r.store.Delete(ctx, RefKey(r.cluster, n, r.node))
}

// collect removes labels and their number n if no node refers to it.
func (r registry) collect(ctx context.Context, labels Labels, n Number) error {
	entry, found, err := r.lookup(ctx, labels)
	if errors.Is(err, kvstore.ErrNotFound) || (err == nil && found.Number != n) {
		return nil
	}
	if err != nil {
		return err
	}
	err = r.store.Txn(ctx,
		[]kvstore.Condition{r.unreferenced(n), {Key: entry.Key, Revision: entry.Revision}},
		[]kvstore.Op{
			{Kind: kvstore.OpDelete, Key: entry.Key},
			{Kind: kvstore.OpDelete, Key: IdentityKey(r.cluster, n)},
		})
	if errors.Is(err, kvstore.ErrConflict) {
		return nil // still in use
	}
	return err
}

func (r registry) unreferenced(n Number) kvstore.Condition {
	return kvstore.Condition{Key: RefsPrefix(r.cluster, n), Prefix: true}
}

// orphan is an identity without references.
type orphan struct {
	Identity
	revision       int64 // of its ids/ key
	labelsRevision int64 // of its labels/ key; 0 if that is missing or maps to another number
}

// orphans lists the identities without references, sorted by number.
func (r registry) orphans(ctx context.Context) ([]orphan, error) {
	entries, err := r.store.List(ctx, IdentitiesPrefix(r.cluster))
	if err != nil {
		return nil, err
	}
	referred := map[Number]bool{}
	byKey := make(map[string]kvstore.Entry, len(entries))
	for _, e := range entries {
		byKey[e.Key] = e
		if n, ok := r.numberOf(e.Key); ok && strings.HasPrefix(e.Key, refsPrefix(r.cluster)) {
			referred[n] = true
		}
	}
	var found []orphan
	for _, e := range entries {
		i, err := DecodeIdentity(e.Key, e.Value)
		if err != nil || referred[i.Number] {
			continue // watchers report undecodable entries
		}
		o := orphan{Identity: i, revision: e.Revision}
		if l, ok := byKey[LabelsKey(r.cluster, i.Labels)]; ok {
			if there, err := decodeLabels(l.Key, l.Value); err == nil && there.Number == i.Number {
				o.labelsRevision = l.Revision
			}
		}
		found = append(found, o)
	}
	slices.SortFunc(found, func(a, b orphan) int { return int(a.Number) - int(b.Number) })
	return found, nil
}

// remove deletes an orphan. It returns false if the identity has since been
// referenced or changed.
func (r registry) remove(ctx context.Context, o orphan) (bool, error) {
	conditions := []kvstore.Condition{
		r.unreferenced(o.Number), {Key: IdentityKey(r.cluster, o.Number), Revision: o.revision},
	}
	ops := []kvstore.Op{{Kind: kvstore.OpDelete, Key: IdentityKey(r.cluster, o.Number)}}
	if o.labelsRevision != 0 {
		key := LabelsKey(r.cluster, o.Labels)
		conditions = append(conditions, kvstore.Condition{Key: key, Revision: o.labelsRevision})
		ops = append(ops, kvstore.Op{Kind: kvstore.OpDelete, Key: key})
	}
	err := r.store.Txn(ctx, conditions, ops)
	if errors.Is(err, kvstore.ErrConflict) {
		return false, nil
	}
	return err == nil, err
}
