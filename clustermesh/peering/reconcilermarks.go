package peering

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/kvstore"
)

// Marks let a Reconciler act on deletions that it did not see, because no
// controller ran or the declaration was created again at once.

const (
	// declaredPrefix has a mark for each peer that has had a declaration. The mark
	// outlives the declaration, which therefore needs no finalizer.
	declaredPrefix = kvstore.PrivatePrefix + "declared/"
	// restoreGrace is how long after the start of a new epoch a missing declaration
	// may still be restored.
	restoreGrace = 10 * time.Minute
	// lostEpoch differs from every epoch, so that a rebuilt cluster gets that time too.
	lostEpoch = "lost"
)

// declaredMark is the value of a key under declaredPrefix.
type declaredMark struct {
	// Path is the declared path that the connection last satisfied. It reveals an
	// edit that only widens the choice, such as from transit-tcp to transit.
	Path records.PathChoice `json:"path,omitempty"`
	// UID, Created and Epoch are those of the declaration's Origin. They may be empty. On
	// Kubernetes, the epoch is the UID of the Peering's CRD.
	UID     string    `json:"uid,omitempty"`
	Created time.Time `json:"created,omitzero"`
	Epoch   string    `json:"epoch,omitempty"`
	// Rebuilt is set from the replacement of a peer's CA until the peer has rejoined.
	Rebuilt bool `json:"rebuilt,omitempty"`
	// Scoped is true once the declaration has had a scope, and Relay likewise.
	Scoped bool `json:"scoped,omitempty"`
	Relay  bool `json:"relay,omitempty"`
	// Introduced is as in [declaration.Declaration].
	Introduced bool `json:"introduced,omitempty"`
}

func (m declaredMark) otherEpoch(o declaration.Origin) bool {
	return m.Epoch != "" && o.Epoch != "" && m.Epoch != o.Epoch
}

// recreated reports whether somebody deleted the marked declaration and created o.
// A restore changes the UID too, but expresses no wish to disconnect.
func (m declaredMark) recreated(o declaration.Origin) bool {
	return m.UID != "" && m.UID != o.UID && !m.otherEpoch(o) && !o.Created.Before(m.Created)
}

// awaitsRestore reports whether a missing declaration may only be late.
func (m declaredMark) awaitsRestore(o declaration.Origin, now time.Time) bool {
	return m.otherEpoch(o) && now.Sub(o.EpochStart).Abs() < restoreGrace
}

func decodeMark(value []byte) (m declaredMark) {
	_ = json.Unmarshal(value, &m) // a damaged mark counts as new
	return m
}

func (h *Holder) readMark(ctx context.Context, peer string) (declaredMark, error) {
	entry, err := h.Store.Get(ctx, declaredPrefix+peer)
	if errors.Is(err, kvstore.ErrNotFound) {
		err = nil
	}
	return decodeMark(entry.Value), err
}

// updateMark changes an existing mark.
func (h *Holder) updateMark(ctx context.Context, peer string, change func(*declaredMark)) error {
	entry, err := h.Store.Get(ctx, declaredPrefix+peer)
	if err != nil {
		return err
	}
	m := decodeMark(entry.Value)
	change(&m)
	if string(records.Encode(m)) == string(entry.Value) {
		return nil
	}
	return h.Store.CompareAndSwap(ctx, entry.Key, entry.Revision, records.Encode(m))
}

// mark records which peers are declared, and disconnects those whose declaration
// was deleted. Each request has its own timeout, because a distant peer may take
// long to notify. pending has the errors of the peers whose marks are outdated.
func (r *Reconciler) mark(ctx context.Context, all []declaration.Declaration) (pending map[string]error, err error) {
	entries, err := r.h.Store.List(ctx, declaredPrefix)
	if err != nil {
		return nil, err
	}
	unseen := map[string]declaredMark{}
	pending = map[string]error{}
	for _, e := range entries {
		unseen[strings.TrimPrefix(e.Key, declaredPrefix)] = decodeMark(e.Value)
	}
	for _, d := range all {
		if m, marked := unseen[d.Peer]; !marked || m.UID != d.UID {
			pending[d.Peer] = r.markNew(ctx, d, m)
		}
		delete(unseen, d.Peer)
	}
	for peer, m := range unseen {
		if err := r.unmark(ctx, peer, m); err != nil {
			r.h.Log.Warn("failed to disconnect the peer of a deleted Peering; retrying", "cluster", peer, "error", err)
		}
	}
	return pending, r.h.tokens.AdmitDeclared(ctx, all)
}

// markNew handles a declaration that m does not describe. The mark is written last,
// so that the next leader repeats an interrupted disconnect.
func (r *Reconciler) markNew(ctx context.Context, d declaration.Declaration, m declaredMark) error {
	o, err := r.origin(ctx, d.Peer)
	switch {
	case err != nil:
		return fmt.Errorf("cannot confirm that this Peering is new: %w", err)
	case o.UID != d.UID:
		return errors.New("the controller's copy of this Peering is outdated")
	case m.recreated(o):
		r.h.Log.Info("a Peering was deleted and created again; reconnecting", "cluster", d.Peer)
		if err := r.drop(ctx, d.Peer, false); err != nil {
			return fmt.Errorf("cannot end the connection of the deleted Peering: %w", err)
		}
		m = declaredMark{}
	}
	m.UID, m.Created, m.Epoch, m.Introduced = o.UID, o.Created.UTC(), o.Epoch, d.Introduced
	if err := r.h.Store.Put(ctx, declaredPrefix+d.Peer, records.Encode(m)); err != nil {
		return fmt.Errorf("this cluster's etcd is not ready: %w", err)
	}
	return nil
}

// unmark disconnects a peer once its declaration is certainly gone.
func (r *Reconciler) unmark(ctx context.Context, peer string, m declaredMark) error {
	lookup, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	if !r.h.Declarations.Deleted(lookup, peer) {
		return nil
	}
	o, err := r.origin(ctx, peer)
	if err != nil || o.UID != "" || m.awaitsRestore(o, r.h.Now()) {
		return err
	}
	if err := r.drop(ctx, peer, false); err != nil {
		return err
	}
	if err := r.banIntroduced(ctx, peer, m); err != nil {
		return err
	}
	return r.h.Store.Delete(ctx, declaredPrefix+peer)
}

func (r *Reconciler) origin(ctx context.Context, peer string) (declaration.Origin, error) {
	origins, ok := r.h.Declarations.(declaration.Origins)
	if !ok {
		return declaration.Origin{}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	return origins.Origin(ctx, peer)
}

// drop ends a connection. With force, the peer is not notified.
func (r *Reconciler) drop(ctx context.Context, peer string, force bool) error {
	if _, err := r.h.disconnector.disconnect(ctx, peer, force); err != nil {
		return err
	}
	return r.h.Store.Txn(ctx, nil, []kvstore.Op{{Kind: kvstore.OpDelete, Key: successorPrefix + peer}})
}

// syncRecords keeps [records.Peer.Declared] current, and returns the names of the peers
// that have not left.
func (r *Reconciler) syncRecords(ctx context.Context, declared func(peer string) bool) (names []string, err error) {
	entries, err := r.h.Store.List(ctx, records.PeersPrefix)
	for _, e := range entries {
		p, damaged := records.DecodePeer(e.Key, e.Value)
		if damaged != nil {
			continue
		}
		if p.State != records.Left {
			names = append(names, p.Name())
		}
		if p.Declared && !declared(p.Name()) {
			// A record comes back from a node or a backup without its mark. Its Peering
			// may have been deleted meanwhile.
			err := r.h.Store.Create(ctx, declaredPrefix+p.Name(), records.Encode(declaredMark{Epoch: lostEpoch}))
			if err != nil && !errors.Is(err, kvstore.ErrConflict) {
				return nil, err
			}
		}
		// A write would fail a connect or a path change that is in progress.
		if p.Declared != declared(p.Name()) && p.State != records.Joining && p.Change == nil {
			p.Declared = !p.Declared
			// On failure, the next round repeats this.
			_ = r.h.records.Swap(ctx, peerstore.StoredPeer{Peer: p, Revision: e.Revision})
		}
	}
	return names, err
}

func (m *recordMaintainer) checkUndeclared(ctx context.Context, peer string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if _, err := m.Store.Get(ctx, declaredPrefix+peer); err == nil {
		return fmt.Errorf("peer %s is managed by a Peering resource, which would connect it again: "+
			"run kubectl delete peering %[1]s instead", peer)
	}
	return nil
}
