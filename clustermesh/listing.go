package clustermesh

import (
	"cmp"
	"iter"
	"slices"
	"strings"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/kvstore"
)

// A peer's listing may have a million entries, and new pods need the same table
// locks. So it is committed in parts. The reconcilers apply each part on top of
// the previous agent's kernel state, and prune only after Synced. Entries that
// would do harm without each other form a unit, which is never split:
//
//   - The cluster entry and all documents. A policy may isolate pods that another
//     one opens, and an identity's labels include its namespace's.
//   - All claims to an IP, of which only the latest counts.
//   - A Service and its slices. Without backends it would reject connections.
//   - All deletions, because a node's rows go with those that depend on it.

// maxTxnBytes is the weighted size of entries after which a transaction ends with
// the current unit. That is about 2,000 addresses.
const maxTxnBytes = 512 << 10

// weightedSize estimates an entry's cost, in bytes of address entries. Slices are
// compressed, and a node has several rows and indexes.
func weightedSize(ev *kvstore.Event) int {
	size := len(ev.Key) + len(ev.Value)
	if strings.HasPrefix(ev.Key, kvstore.Prefix+"slices/") || strings.HasPrefix(ev.Key, kvstore.Prefix+"nodes/") {
		return 8 * size
	}
	return size
}

// batchWriter provides the transactions for one batch. The caller commits the last.
type batchWriter struct {
	follower *Follower
	txn      statedb.WriteTxn
	bytes    int
}

func (f *Follower) newBatchWriter() *batchWriter { return &batchWriter{follower: f, txn: f.writeTxn()} }

// txnFor returns the transaction for the next change. The local cluster's listing
// is not split: new pods need all of it, and elections must see all nodes.
func (w *batchWriter) txnFor(c change) statedb.WriteTxn {
	if f := w.follower; c.startsUnit && w.bytes >= maxTxnBytes && !f.scope.local {
		if !f.listed && !f.restored && !f.restoring { // firstListing has reset the journal
			f.Journal.CommitPart(f.loss.savedRevision())
		}
		f.commit(w.txn)
		w.txn = f.writeTxn()
		w.bytes = 0
	}
	w.bytes += weightedSize(&c.Event)
	return w.txn
}

func (w *batchWriter) abort() { w.txn.Abort() }

// stage is a part of a listing. Stages are applied in this order.
type stage int

const (
	stageCluster stage = iota
	stageDocuments
	stageNodes
	stageIdentities
	stageAddresses
	stageClaims
	stageCensuses
	stageServices
	stageRest
	stageDeletions
	stages
)

// stageOf returns an event's stage. Adjacent events of a stage that have the same
// unit, other than "", belong together.
func stageOf(ev *kvstore.Event) (_ stage, unit string) {
	kind, rest, _ := strings.Cut(strings.TrimPrefix(ev.Key, kvstore.Prefix), "/")
	_, rest, _ = strings.Cut(rest, "/") // the cluster
	switch {
	case ev.Kind == kvstore.EventDelete:
		return stageDeletions, "all"
	case ev.Key == identity.ClusterKey:
		return stageCluster, ""
	case kind == "nodes" || kind == "numbers":
		return stageNodes, ""
	case kind == "identities":
		if class, _, _ := strings.Cut(rest, "/"); class == "ids" || class == "labels" || class == "refs" {
			return stageIdentities, ""
		}
		return stageDocuments, ""
	case kind == "addresses":
		return stageAddresses, ""
	case kind == "claims":
		return stageClaims, rest[strings.LastIndexByte(rest, '/')+1:]
	case kind == "synced" && rest != identity.ServicesMark: // Backends are judged by them.
		return stageCensuses, ""
	case kind == "services":
		return stageServices, rest
	case kind == "slices":
		return stageServices, rest[:max(0, strings.LastIndexByte(rest, '/'))]
	}
	return stageRest, ""
}

// listedChanges yields a listing's events by stage. A listing has each key once, so
// it is sorted without copying the events. Each event is cleared after use, so that
// its memory can be freed while the tables grow.
func listedChanges(events []kvstore.Event) iter.Seq[change] {
	return func(yield func(change) bool) {
		for s, indexes := range byStage(events) {
			previous := ""
			for _, i := range indexes {
				_, unit := stageOf(&events[i])
				starts := stage(s) > stageDocuments && (unit == "" || unit != previous)
				if !yield(change{Event: events[i], startsUnit: starts}) {
					return
				}
				events[i] = kvstore.Event{}
				previous = unit
			}
		}
	}
}

// byStage returns the indexes of each stage's events, with units adjacent.
func byStage(events []kvstore.Event) (indexes [stages][]int32) {
	for i := range events {
		s, _ := stageOf(&events[i])
		indexes[s] = append(indexes[s], int32(i))
	}

	type member struct {
		unit        string
		rank, index int32
	}
	for _, s := range []stage{stageClaims, stageServices, stageDeletions} {
		members := make([]member, len(indexes[s]))
		for at, i := range indexes[s] {
			_, unit := stageOf(&events[i])
			members[at] = member{unit, int32(rank(events[i])), i}
		}
		slices.SortFunc(members, func(a, b member) int {
			return cmp.Or(strings.Compare(a.unit, b.unit), cmp.Compare(a.rank, b.rank), cmp.Compare(a.index, b.index))
		})
		for at, m := range members {
			indexes[s][at] = m.index
		}
	}
	return indexes
}
