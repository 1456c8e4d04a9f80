package records

import (
	"context"
	"maps"
	"slices"
	"strings"

	"causeway/kvstore"
)

// Peers are the records of all peers, ordered by name.
type Peers struct {
	List []Peer
	// Lost is true if etcd was wiped or restored from an older backup. The
	// missing records stay in the list, because they were never deleted.
	// Restore writes them back.
	Lost bool
	// Damaged maps the keys of unreadable records to their errors. The list
	// retains the last valid version of each.
	Damaged map[string]error
}

// WatchPeers delivers all peer records, initially and after every change, until
// ctx is done. A slow reader receives only the latest list. The receiver owns
// each list.
func WatchPeers(ctx context.Context, store kvstore.Store) <-chan Peers {
	lists := make(chan Peers)
	go func() {
		defer close(lists)
		w := peersWatch{peers: map[string]Peer{}, damaged: map[string]error{}}
		changes := store.Watch(ctx, PeersPrefix)
		var out chan<- Peers // nil until there is something new to deliver
		listed := false
		for {
			var latest Peers
			if out != nil {
				latest = w.all()
			}
			select {
			case batch, open := <-changes:
				if !open {
					return
				}
				w.apply(batch)
				listed = listed || batch.Listed
				if listed {
					out = lists
				}
			case out <- latest:
				out = nil
				w.lost = false
			}
		}
	}()
	return lists
}

// peersWatch accumulates records from a watch.
type peersWatch struct {
	peers    map[string]Peer
	revision int64
	lost     bool
	damaged  map[string]error
}

func (w *peersWatch) all() Peers {
	list := slices.SortedFunc(maps.Values(w.peers), func(a, b Peer) int { return strings.Compare(a.Name(), b.Name()) })
	return Peers{List: list, Lost: w.lost, Damaged: maps.Clone(w.damaged)}
}

func (w *peersWatch) apply(batch kvstore.Batch) {
	// The revision decreases only if etcd was replaced or restored.
	lost := batch.Listed && batch.Revision < w.revision
	w.revision = batch.Revision
	w.lost = w.lost || lost
	for _, e := range batch.Events {
		delete(w.damaged, e.Key)
		if e.Kind == kvstore.EventDelete {
			if !lost {
				delete(w.peers, e.Key)
			}
			continue
		}
		p, err := DecodePeer(e.Key, e.Value)
		if err != nil {
			w.damaged[e.Key] = err
			continue
		}
		w.peers[e.Key] = p
	}
}
