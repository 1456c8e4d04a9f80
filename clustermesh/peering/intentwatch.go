package peering

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"reflect"
	"sync"
	"time"

	"causeway/internal/wait"
	"causeway/kvstore"
)

const (
	// repairDelay lets both watches deliver a transaction before they are compared.
	repairDelay = 50 * time.Millisecond
	repairRetry = 2 * time.Second
	// repairInterval is how soon the intents are sealed again after a change of the CA.
	repairInterval = time.Minute
)

// Decisions keeps the scopes, disconnects and hub consent of current and former peers
// in force. It is part of a [Service].
type Decisions struct {
	*Config
	role    role
	records *recordStore
	nodes   *nodePoller
	memory  *memory
}

// WatchAccess is [WatchPeers], limited by the newest scopes and disconnects that this
// process has ever seen. It writes those and the records back if etcd loses them, so
// it never reports them as lost. Call it at most once.
//
// save, if not nil, gets the data to pass as saved after a restart.
func (d *Decisions) WatchAccess(ctx context.Context, saved []byte, save func([]byte)) <-chan Peers {
	if len(saved) > 0 {
		if err := d.memory.load(saved); err != nil {
			d.Log.Warn("cannot read the saved scopes and disconnects; using those in etcd", "error", err)
		}
	}
	w := &accessWatch{
		Decisions: d, saved: encode(d.memory.all()), save: save,
		changed: make(chan struct{}, 1), discarded: make(chan struct{}, 1),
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
	records, intents := WatchPeers(ctx, w.Store), w.Store.Watch(ctx, intentPrefix)
	var events []kvstore.Event
	var latest Peers
	var out chan<- Peers // nil until there is something new to deliver
	for listed := false; ; {
		select {
		case list, open := <-records:
			if !open {
				return
			}
			w.memory.setRecords(list)
			out = lists
		case batch, open := <-intents:
			if !open {
				return
			}
			if events, listed = append(events, batch.Events...), listed || batch.Listed; listed {
				w.memory.setIntents(events)
				events = nil
			}
		case <-w.discarded:
		case out <- latest:
			out = nil
			continue
		}
		if now, ok := w.memory.effective(); ok && !reflect.DeepEqual(now, latest) {
			latest, out = now, lists
		}
		wait.Notify(w.changed)
		if now := encode(w.memory.all()); w.save != nil && !bytes.Equal(now, w.saved) {
			w.saved = now
			w.save(now)
		}
	}
}

// repairs has the copies to write back. They stay until that succeeds, because a
// failure may leave a record without its etcd user.
type repairs struct {
	intents map[string]storedIntent // by seal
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
		if err := errors.Join(w.writeBack(ctx, todo), w.adoptEdits(ctx)); err != nil && ctx.Err() == nil {
			w.Log.Warn("failed to restore or update the peers in the local etcd; will retry", "error", err)
			pause = repairRetry
		}
	}
}

// writeBack restores the records even if their intents fail, as they do with a CA
// holder of 0.4.0.
func (w *accessWatch) writeBack(ctx context.Context, todo repairs) (failure error) {
	done := func(err error) bool {
		if err != nil {
			failure = err
		}
		return err == nil
	}
	maps.DeleteFunc(todo.intents, func(_ string, i storedIntent) bool {
		accepted, err := w.role.restoreIntent(ctx, i)
		if err == nil && !accepted {
			w.Log.Warn("discarded saved decisions about a peer, which were made under another CA", "peer", i.Peer)
			w.memory.discard(i)
			wait.Notify(w.discarded)
		}
		return done(err)
	})
	maps.DeleteFunc(todo.records, func(_ string, p Peer) bool { return done(w.role.restore(ctx, []Peer{p})) })
	return failure
}

// adoptEdits gives the records that 0.4.0 has written their intents.
func (w *accessWatch) adoptEdits(ctx context.Context) error {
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
		if to.conform(w.Now()); len(w.records.writes(ca, from, to)) > 0 {
			err = errors.Join(err, w.records.decide(ctx, from.Peer, nil))
		}
	}
	return err
}
