package peering

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"causeway/internal/wait"
	"causeway/kvstore"
)

const (
	// repairDelay lets both watches deliver a transaction before they are compared.
	repairDelay = 50 * time.Millisecond
	// repairInterval is how soon the intents are sealed again after a change of the CA.
	repairInterval = time.Minute
	// intentPatience is how long the first list waits for the intents, which tell a
	// lost record from a deleted one, and a current record from a stale one.
	intentPatience = 10 * time.Second
)

// repairRetry is the pause after a failure to write decisions back.
const repairRetry = 2 * time.Second

// Decisions keeps the scopes, disconnects and hub consent of current and former peers
// in force. It is part of a [Service].
type Decisions struct {
	*Config
	role    role
	records *recordStore
	nodes   *nodePoller
	memory  *memory
	// collect is the role's collectIntents. withheld is its error while records wait for it.
	collect  func(context.Context) ([]storedIntent, error)
	withheld atomic.Pointer[error]
}

// WatchAccess is [WatchPeers], limited by the newest scopes and disconnects that this
// process has ever seen. It writes those and the records back if etcd loses them, so
// it never reports them as lost. Call it at most once.
//
// save, if not nil, gets the data to pass as saved after a restart. applied has the
// records that were in use before it.
func (d *Decisions) WatchAccess(ctx context.Context, saved []byte, save func([]byte), applied ...Peer) <-chan Peers {
	if err := d.memory.load(saved); err != nil {
		d.Log.Warn("cannot read the saved scopes and disconnects; using those in etcd", "error", err)
	}
	d.memory.inherit(applied)
	w := &accessWatch{
		Decisions: d, saved: encode(d.memory.all()), save: save,
		changed: make(chan struct{}, 1), discarded: make(chan struct{}, 1),
	}
	if len(saved) > 0 {
		w.saved = nil // Saving once tells the next process that the file is up to date.
	}

	lists := make(chan Peers)
	go func() {
		defer close(lists)
		ctx, cancel := context.WithCancel(ctx)
		var repairing sync.WaitGroup
		repairing.Go(func() { w.runRepairs(ctx) })
		w.deliver(ctx, lists)
		cancel()
		repairing.Wait()
	}()
	return lists
}

// accessWatch is the state of a WatchAccess.
type accessWatch struct {
	*Decisions
	saved []byte
	save  func([]byte)
	// changed wakes runRepairs, and discarded wakes deliver.
	changed, discarded chan struct{}
}

func (w *accessWatch) deliver(ctx context.Context, lists chan<- Peers) {
	peers := WatchPeers(ctx, w.Store)
	intents := w.Store.Watch(ctx, intentPrefix)
	var events []kvstore.Event
	var latest Peers
	var out chan<- Peers // nil until there is something new to deliver
	var patience <-chan time.Time
	for listed, first := false, true; ; {
		select {
		case list, open := <-peers:
			if !open {
				return
			}
			w.memory.setRecords(list)
			if first && !listed {
				patience = time.After(intentPatience)
			}
			out = lists
			first = false
		case <-patience:
			out = lists
			patience = nil
		case batch, open := <-intents:
			if !open {
				return
			}
			events = append(events, batch.Events...)
			listed = listed || batch.Listed
			if listed {
				w.memory.setIntents(events)
				events = nil
			}
		case <-w.discarded:
		case out <- latest:
			out = nil
			continue
		}
		if patience != nil {
			out = nil
			if !listed {
				continue
			}
			out = lists
			patience = nil
		}
		w.memory.prune(w.Now())
		if now, ok := w.memory.effective(w.delayedRecords(ctx)); ok && !reflect.DeepEqual(now, latest) {
			latest = now
			out = lists
		}
		wait.Notify(w.changed)
		if now := encode(w.memory.all()); w.save != nil && !bytes.Equal(now, w.saved) {
			w.saved = now
			w.save(now)
		}
	}
}

// delayedRecords names the vanished peers that etcd does have. One transaction restores a
// record and unmarks its intent as lost, but their watches deliver in either order.
func (w *accessWatch) delayedRecords(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, intentPatience)
	defer cancel()
	return slices.DeleteFunc(w.memory.vanished(), func(peer string) bool {
		_, err := w.Store.Get(ctx, PeerKey(peer))
		return err != nil
	})
}

// repairs has the copies to write back. They stay until that succeeds, because a
// failure may leave a record without its etcd user.
type repairs struct {
	intents map[string]storedIntent // by key
	records map[string]Peer
}

func (w *accessWatch) runRepairs(ctx context.Context) {
	todo := repairs{map[string]storedIntent{}, map[string]Peer{}}
	for pause := repairInterval; ; {
		select {
		case <-w.changed:
		case <-time.After(pause):
		case <-ctx.Done():
		}
		if !wait.Sleep(ctx, repairDelay) {
			return
		}
		w.memory.missing(todo)
		pause = repairInterval
		if err := errors.Join(w.writeBack(ctx, todo), w.repairIntents(ctx)); err != nil && ctx.Err() == nil {
			w.Log.Warn("failed to restore or update the peers in the local etcd; will retry", "error", err)
			pause = repairRetry
		}
	}
}

// writeBack restores this process's intents, then the other nodes', and only then the
// records, which grant access.
func (w *accessWatch) writeBack(ctx context.Context, todo repairs) error {
	failure := w.writeIntents(ctx, todo.intents)
	if len(todo.records) == 0 {
		return failure
	}
	missed, err := w.missedIntents(ctx)
	others := map[string]storedIntent{}
	for _, i := range missed {
		others[i.key()] = i
	}
	failure = cmp.Or(failure, w.writeIntents(ctx, others))
	if err != nil {
		w.withheld.Store(&err)
		return err
	}
	w.withheld.Store(nil)
	maps.DeleteFunc(todo.records, func(_ string, p Peer) bool {
		if w.memory.foreign(p) {
			return true
		}
		// Only the records that a pending intent limits wait for it.
		if limitedBy(p, todo.intents) || limitedBy(p, others) {
			return false
		}
		err := w.role.restore(ctx, []Peer{p})
		failure = cmp.Or(failure, err)
		return err == nil
	})
	return failure
}

// writeIntents removes from intents those that need no retry.
func (w *accessWatch) writeIntents(ctx context.Context, intents map[string]storedIntent) (failure error) {
	maps.DeleteFunc(intents, func(_ string, i storedIntent) bool {
		accepted, err := w.role.restoreIntent(ctx, i)
		if err == nil && !accepted {
			w.Log.Warn("discarded saved decisions about a peer, which were made under another CA", "peer", i.Peer)
			w.memory.discard(i)
			wait.Notify(w.discarded)
		}
		failure = cmp.Or(failure, err)
		return err == nil
	})
	return failure
}

// limitedBy reports whether a record allows more than one of the intents.
func limitedBy(p Peer, intents map[string]storedIntent) bool {
	for _, i := range intents {
		if i.Peer != p.Name() {
			continue
		}
		if allowed, ok := p.within(i.Intent); !ok || !sameRecord(&allowed, &p) || i.Link.Value.User != p.User {
			return true
		}
	}
	return false
}

// repairIntents stores the intents that lack something of their records, and deletes the
// expired ones.
func (w *accessWatch) repairIntents(ctx context.Context) error {
	states := w.memory.states()
	if len(states) == 0 {
		return nil
	}
	ca, err := w.role.authority(ctx)
	if errors.Is(err, ErrNoCAKey) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, from := range states {
		to := from
		to.adopt(w.Now())
		to.conform(w.Now())
		if len(w.records.writes(ca, from, to)) > 0 {
			err = errors.Join(err, w.records.decide(ctx, from.Peer, nil))
		}
	}
	return err
}
