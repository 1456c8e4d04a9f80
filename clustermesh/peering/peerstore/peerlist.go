package peerstore

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"causeway/clustermesh/peering/internal/process"
	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
	"causeway/internal/intent"
	"causeway/internal/validate"
	"causeway/kvstore"
)

// peerListInterval is how soon a list that someone has deleted is saved again.
const peerListInterval = 10 * time.Minute

// PeerList keeps the names of a cluster's peers beside its CA, where they outlive etcd
// and all nodes. A lost peer is otherwise noticed only if it calls, which it cannot
// once the nodes have new addresses, or the key of its transit link is gone.
//
// The list grants nothing. It only marks connections as lost, which status reports.
type PeerList struct {
	Store     kvstore.Store
	Authority *pki.Authority
	// Load returns the data of the last Save, or nil.
	Load func(context.Context) ([]byte, error)
	Save func(context.Context, []byte) error
	Log  *slog.Logger
}

// savedPeers is the stored form of a PeerList.
type savedPeers struct {
	// CA is a fingerprint. With another CA the cluster is a new one, which has lost nothing.
	CA    string   `json:"ca"`
	Peers []string `json:"peers"`
}

// Run keeps the list until ctx is done. Several processes may run it at once.
func (l *PeerList) Run(ctx context.Context) {
	changes := l.Store.Watch(ctx, IntentPrefix)
	var due <-chan time.Time
	var logged string
	for {
		select {
		case _, open := <-changes:
			if !open {
				return
			}
		case <-due:
		}

		err := l.sync(ctx)
		if err == nil || ctx.Err() != nil {
			due = time.After(peerListInterval)
			logged = ""
			continue
		}

		due = time.After(RepairRetry)
		if err.Error() != logged {
			logged = err.Error()
			l.Log.Warn("failed to update the list of peers beside the CA; will retry", "error", err)
		}
	}
}

// sync marks the listed peers that etcd has lost, and then saves etcd's.
func (l *PeerList) sync(ctx context.Context) error {
	data, err := l.Load(ctx)
	if err != nil {
		return err
	}
	store := &Store{Env: &process.Env{Store: l.Store, Now: time.Now}}
	intents, err := store.Intents(ctx)
	if err != nil {
		return err
	}

	ca := l.Authority.Fingerprint().String()
	current, missing := comparePeers(l.decode(data, ca), intents)
	for _, peer := range missing {
		if err := store.markLost(ctx, l.Authority, peer); err != nil {
			return err
		}
	}

	next := records.Encode(savedPeers{CA: ca, Peers: current})
	if bytes.Equal(next, data) || (data == nil && len(current) == 0) {
		return nil
	}
	return l.Save(ctx, next)
}

// decode returns the peers in a list of the given CA. A damaged list counts as empty,
// because it protects nothing.
func (l *PeerList) decode(data []byte, ca string) []string {
	if data == nil {
		return nil
	}

	var saved savedPeers
	if err := json.Unmarshal(data, &saved); err != nil {
		l.Log.Warn("the list of peers beside the CA is damaged; replacing it with etcd's", "error", err)
		return nil
	}
	if saved.CA != ca {
		return nil
	}
	return saved.names()
}

// ListedPeers returns the peers in the data of a [PeerList], or none if it is damaged.
func ListedPeers(data []byte) []string {
	var saved savedPeers
	if json.Unmarshal(data, &saved) != nil {
		return nil
	}
	return saved.names()
}

func (s savedPeers) names() []string {
	return slices.DeleteFunc(s.Peers, func(name string) bool { return validate.Name("cluster", name) != nil })
}

// comparePeers returns the next list, and the saved peers that etcd knows nothing of. A
// connection that has ended keeps its intent, so only a loss of data explains those.
func comparePeers(saved []string, intents []StoredIntent) (current, missing []string) {
	known := map[string]bool{}
	for _, i := range intents {
		known[i.Peer] = true
		if i.Lost || i.Link.Value.State == intent.Active {
			current = append(current, i.Peer)
		}
	}

	for _, peer := range saved {
		if !known[peer] {
			missing = append(missing, peer)
		}
	}

	current = append(current, missing...)
	slices.Sort(current)
	return slices.Compact(current), missing
}

// markLost records that a peer's connection is lost, unless it has been written back.
func (r *Store) markLost(ctx context.Context, ca *pki.Authority, peer string) error {
	from, err := r.Read(ctx, peer)
	if err != nil {
		return err
	}
	if from.IntentRevision != 0 || from.recordRevision != 0 {
		return nil
	}

	lost := from.State
	lost.Lost = true
	unchanged := []kvstore.Condition{{Key: IntentPrefix + peer}, {Key: records.PeerKey(peer)}}
	err = r.Store.Txn(ctx, unchanged, r.Writes(ca, from.State, lost))
	if err != nil && !errors.Is(err, kvstore.ErrConflict) {
		return fmt.Errorf("mark the connection with cluster %s as lost: %w", peer, err)
	}
	return nil
}

// RepairRetry is the pause after a failure to write decisions back.
const RepairRetry = 2 * time.Second
