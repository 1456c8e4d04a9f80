package clustermesh

import (
	"iter"
	"slices"
	"strings"

	"causeway/kvstore"
)

// change is a batch's net effect on one key.
type change struct {
	kvstore.Event
	// renewed is true if a node's entry was deleted and then written again.
	renewed bool
	// skipped is the last value that the batch wrote to such an entry, if it then
	// deleted the entry.
	skipped []byte
	// startsUnit is true if the changes before this one may be committed without it.
	startsUnit bool
}

// changesOf yields a batch's changes in dependency order.
func changesOf(batch kvstore.Batch) iter.Seq[change] {
	if batch.Listed {
		return listedChanges(batch.Events)
	}
	return slices.Values(coalesce(batch.Events))
}

// coalesce returns the last event of each key, in dependency order: the cluster,
// its nodes, then the rest.
func coalesce(events []kvstore.Event) []change {
	last := make(map[string]int, len(events))
	deleted := map[string]bool{}
	written := map[string][]byte{}
	for i, ev := range events {
		if ev.Kind == kvstore.EventDelete {
			deleted[ev.Key] = true
			if before, ok := last[ev.Key]; ok && isVersioned(ev.Key) && events[before].Kind == kvstore.EventPut {
				written[ev.Key] = events[before].Value
			}
		} else {
			delete(written, ev.Key)
		}
		last[ev.Key] = i
	}

	out := make([]change, 0, len(last))
	for i, ev := range events {
		if last[ev.Key] == i {
			out = append(out, change{
				Event: ev, renewed: deleted[ev.Key] && isVersioned(ev.Key),
				skipped: written[ev.Key],
			})
		}
	}
	slices.SortStableFunc(out, func(a, b change) int { return rank(a.Event) - rank(b.Event) })
	return out
}

// isVersioned reports whether key is of a kind that has versioned entries.
func isVersioned(key string) bool {
	kind, _, _ := strings.Cut(strings.TrimPrefix(key, kvstore.Prefix), "/")
	return kind == "nodes" || kind == "addresses" || kind == "claims" || kind == "slices"
}

// rank orders puts before deletions. Puts are in dependency order, and
// deletions in reverse.
func rank(ev kvstore.Event) int {
	if ev.Kind == kvstore.EventDelete {
		return 20 - rankKey(ev.Key)
	}
	return rankKey(ev.Key)
}

var kindRanks = map[string]int{
	"cluster": 0, "numbers": 1, "nodes": 2, "identities": 3, "services": 4, "addresses": 5, "claims": 5, "slices": 6,
	"synced": 7,
}

// rankKey ranks a key after the keys that it depends on.
func rankKey(key string) int {
	kind, _, _ := strings.Cut(strings.TrimPrefix(key, kvstore.Prefix), "/")
	r, ok := kindRanks[kind]
	if !ok {
		return 8
	}
	return r
}
