package peering

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/nodepoll"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/internal/problem"
	"causeway/internal/validate"
	"causeway/internal/wait"
	"causeway/kvstore"
)

const (
	// repairDelay lets both watches deliver a transaction before they are compared.
	repairDelay = 50 * time.Millisecond
	// repairInterval is how soon the intents are sealed again after a change of the CA.
	repairInterval = time.Minute
	// intentTimeout is how long the first list waits for the intents, which tell a
	// lost record from a deleted one, and a current record from a stale one.
	intentTimeout = 10 * time.Second
)

// Decisions keeps the scopes, disconnects and hub consent of current and former peers
// in force. It is part of a [Service].
type Decisions struct {
	*Config
	role    role
	records *peerstore.Store
	nodes   *nodepoll.Poller
	memory  *peerstore.Memory
	// collect is the role's collectIntents. withheld is its error while records wait for it.
	collect  func(context.Context) ([]peerstore.StoredIntent, error)
	withheld atomic.Pointer[error]
}

// WatchAccess is [records.WatchPeers], limited by the newest scopes and disconnects that this
// process has ever seen. It writes those and the records back if etcd loses them, so
// it never reports them as lost. Call it at most once.
//
// save, if not nil, gets the data to pass as saved after a restart. applied has the
// records that were in use before it.
//
// Limits are written back before connections. A node first asks up to 16 others for newer
// limits, and waits for a majority of the live ones. The restore of a backup does not wait for
// that.
func (d *Decisions) WatchAccess(
	ctx context.Context, saved []byte, save func([]byte), applied ...records.Peer,
) <-chan records.Peers {
	if err := d.memory.Load(saved); err != nil {
		d.Log.Warn("cannot read the saved scopes and disconnects; using those in etcd", "error", err)
	}
	d.memory.Inherit(applied)
	w := &accessWatch{
		Decisions: d, saved: records.Encode(d.memory.All()), save: save,
		changed: make(chan struct{}, 1), discarded: make(chan struct{}, 1),
	}
	if len(saved) > 0 {
		w.saved = nil // Saving once tells the next process that the file is up to date.
	}

	lists := make(chan records.Peers)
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

func (w *accessWatch) deliver(ctx context.Context, lists chan<- records.Peers) {
	peers := records.WatchPeers(ctx, w.Store)
	intents := w.Store.Watch(ctx, peerstore.IntentPrefix)
	var events []kvstore.Event
	var latest records.Peers
	var out chan<- records.Peers // nil until there is something new to deliver
	var patience <-chan time.Time
	for listed, first := false, true; ; {
		select {
		case list, open := <-peers:
			if !open {
				return
			}
			w.memory.SetRecords(list)
			if first && !listed {
				patience = time.After(intentTimeout)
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
				w.memory.SetIntents(events)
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
		w.memory.Prune(w.Now())
		if now, ok := w.memory.Effective(w.delayedRecords(ctx)); ok && !reflect.DeepEqual(now, latest) {
			latest = now
			out = lists
		}
		wait.Notify(w.changed)
		if now := records.Encode(w.memory.All()); w.save != nil && !bytes.Equal(now, w.saved) {
			w.saved = now
			w.save(now)
		}
	}
}

// delayedRecords names the vanished peers that etcd does have. One transaction restores a
// record and unmarks its intent as lost, but their watches deliver in either order.
func (w *accessWatch) delayedRecords(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, intentTimeout)
	defer cancel()
	return slices.DeleteFunc(w.memory.Vanished(), func(peer string) bool {
		_, err := w.Store.Get(ctx, records.PeerKey(peer))
		return err != nil
	})
}

func (w *accessWatch) runRepairs(ctx context.Context) {
	todo := peerstore.Repairs{Intents: map[string]peerstore.StoredIntent{}, Records: map[string]records.Peer{}}
	for pause := repairInterval; ; {
		select {
		case <-w.changed:
		case <-time.After(pause):
		case <-ctx.Done():
		}
		if !wait.Sleep(ctx, repairDelay) {
			return
		}
		w.memory.Missing(todo)
		pause = repairInterval
		if err := errors.Join(w.writeBack(ctx, todo), w.repairIntents(ctx)); err != nil && ctx.Err() == nil {
			w.Log.Warn("failed to restore or update the peers in the local etcd; will retry", "error", err)
			pause = peerstore.RepairRetry
		}
	}
}

// writeBack restores this process's intents, then the other nodes', and only then the
// records, which grant access.
func (w *accessWatch) writeBack(ctx context.Context, todo peerstore.Repairs) error {
	failure := w.writeIntents(ctx, todo.Intents)
	if len(todo.Records) == 0 {
		return failure
	}
	missed, err := w.missedIntents(ctx)
	others := map[string]peerstore.StoredIntent{}
	for _, i := range missed {
		others[i.Key()] = i
	}
	failure = cmp.Or(failure, w.writeIntents(ctx, others))
	if err != nil {
		w.withheld.Store(&err)
		return err
	}
	w.withheld.Store(nil)
	maps.DeleteFunc(todo.Records, func(_ string, p records.Peer) bool {
		if w.memory.Foreign(p) {
			return true
		}
		// Only the records that a pending intent limits wait for it.
		if limitedBy(p, todo.Intents) || limitedBy(p, others) {
			return false
		}
		err := w.role.restore(ctx, []records.Peer{p})
		failure = cmp.Or(failure, err)
		return err == nil
	})
	return failure
}

// writeIntents removes from intents those that need no retry.
func (w *accessWatch) writeIntents(ctx context.Context, intents map[string]peerstore.StoredIntent) (failure error) {
	maps.DeleteFunc(intents, func(_ string, i peerstore.StoredIntent) bool {
		accepted, err := w.role.restoreIntent(ctx, i)
		if err == nil && !accepted {
			w.Log.Warn("discarded saved decisions about a peer, which were made under another CA", "peer", i.Peer)
			w.memory.Discard(i)
			wait.Notify(w.discarded)
		}
		failure = cmp.Or(failure, err)
		return err == nil
	})
	return failure
}

// limitedBy reports whether a record allows more than one of the intents.
func limitedBy(p records.Peer, intents map[string]peerstore.StoredIntent) bool {
	for _, i := range intents {
		if i.Peer != p.Name() {
			continue
		}
		if allowed, ok := p.Within(i.Intent); !ok || !peerstore.SameRecord(&allowed, &p) || i.Link.Value.User != p.User {
			return true
		}
	}
	return false
}

// repairIntents stores the intents that lack something of their records, and deletes the
// expired ones.
func (w *accessWatch) repairIntents(ctx context.Context) error {
	states := w.memory.States()
	if len(states) == 0 {
		return nil
	}
	ca, err := w.role.Authority(ctx)
	if errors.Is(err, castore.ErrNoCAKey) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, from := range states {
		to := from
		to.Adopt(w.Now())
		to.Conform(w.Now())
		if len(w.records.Writes(ca, from, to)) > 0 {
			err = errors.Join(err, w.records.Decide(ctx, from.Peer, nil))
		}
	}
	return err
}

// FormerPeers names the first clusters whose limits have outlasted their connection.
// It needs a running [Decisions.WatchAccess].
func (d *Decisions) FormerPeers() (names []string) {
	for _, s := range d.memory.States() {
		if (s.Record == nil || s.Record.State == records.Left) &&
			!s.Lost && !s.Forgotten() && len(names) < records.MaxNamed {
			names = append(names, s.Peer)
		}
	}
	return names
}

// Problems names the peers whose records etcd has lost, and warns of too many former
// peers. It needs a running [Decisions.WatchAccess].
func (d *Decisions) Problems() problem.List {
	advice := "run clustermesh kvstore restore with a backup that has it, " +
		"or run clustermesh disconnect in both clusters and connect them again"
	if why := d.withheld.Load(); why != nil {
		advice = fmt.Sprintf("it is not written back yet, because %s: start them, or restore a backup", *why)
	}
	states := d.memory.States()
	all := peerstore.FormerPeersProblem(states)
	for _, state := range states {
		if state.Lost {
			all = append(all, problem.New(problem.Peer, "etcd has lost the connection with cluster %s", state.Peer).
				Fix("%s", advice).
				About(problem.Cluster, state.Peer))
		}
	}
	return all
}

// AwaitNodes waits up to 10 s until all nodes have applied a peer's current record, or
// its removal. It needs the CA key.
func (d *Decisions) AwaitNodes(ctx context.Context, peer string) (nodepoll.Followed, error) {
	if err := validate.Name("cluster", peer); err != nil {
		return nodepoll.Followed{}, err
	}
	p, _, err := d.records.Get(ctx, peer)
	if err != nil {
		return nodepoll.Followed{}, err
	}
	return d.nodes.Await(ctx, peer, p.Applied(), nodepoll.FollowTimeout)
}
