package peering

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/gossipkeys"
	"causeway/clustermesh/peering/internal/mergeplan"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/internal/wait/rtt"
)

// One mesh switches to the other's gossip keys in the steps of a rotation: accept
// them, encrypt with them, and remove the old ones. Each step begins once all
// clusters have taken the one before, so gossip never stops. A failure of the first
// step is rolled back, and the others are retried.

const (
	// switchTimeout limits a switch, whose steps each take up to keyringTimeout.
	switchTimeout = 5 * keyringTimeout
	// keyRollbackTimeout limits the first attempt of a rollback.
	keyRollbackTimeout = 5 * time.Second
)

// currentRing returns the newer of an agent's keys and those in etcd.
func (m *merger) currentRing(ctx context.Context, local *localCluster) (gossip.Ring, error) {
	stored, _, err := m.rings.readRing(ctx)
	if ring := local.Ring(); err != nil || ring.At >= stored.At {
		return ring, err
	}
	return gossip.Ring(stored), nil
}

// keysExcept returns the keys that are not among others.
func keysExcept(keys, others [][]byte) [][]byte {
	return slices.DeleteFunc(slices.Clone(keys), func(key []byte) bool {
		return slices.ContainsFunc(others, func(other []byte) bool { return bytes.Equal(key, other) })
	})
}

func fingerprintsOf(keys [][]byte) (all []string) {
	for _, key := range keys {
		all = append(all, gossip.Fingerprint(key))
	}
	return all
}

// retireSteps returns the keyrings that lead from keys to one without the retired
// keys. Other clusters may be one step behind or ahead.
func retireSteps(keys [][]byte, r mergeRecord) [][][]byte {
	kept := slices.DeleteFunc(slices.Clone(keys), func(key []byte) bool {
		return slices.Contains(r.Retire, gossip.Fingerprint(key))
	})
	switch {
	case len(kept) == 0, r.Rollback && !bytes.Equal(kept[0], keys[0]):
		return nil // a later change has put the retired keys to use
	case r.Rollback, len(kept) == len(keys):
		return [][][]byte{kept}
	}
	return [][][]byte{slices.Concat(kept, keysExcept(keys, kept)), kept}
}

// switchKeys switches this cluster's mesh to the keys of another, in which peer is.
// The mesh must be locked, and after is its ringAt. Without an error, all clusters
// accept both meshes' keys, and pending says why some do not use the new ones yet.
func (m *merger) switchKeys(
	ctx context.Context, local *localCluster, peer string, keys [][]byte, after uint64,
) (pending string, err error) {
	ring, err := m.currentRing(ctx, local)
	if err != nil {
		return "", err
	}
	added := keysExcept(keys, ring.Keys)
	old := keysExcept(ring.Keys, keys)
	if n := len(ring.Keys) + len(added); n > gossipkeys.MaxKeys {
		return "", fmt.Errorf("the two meshes have %d gossip keys, and the limit is %d: "+
			"remove unused ones with clustermesh keyring remove", n, gossipkeys.MaxKeys)
	}
	if err := m.rings.distribute(ctx, &rpc.KeyringRequest{}); err != nil {
		return "", fmt.Errorf("no gossip key was changed: %w", err)
	}
	ring.At = max(ring.At, after)
	r := mergeRecord{Peer: peer, Since: m.Now().UTC(), Retire: fingerprintsOf(added), Rollback: true}
	if err := m.save(ctx, mergeKeysKey, r); err != nil {
		return "", err
	}
	if err := m.spread(ctx, &ring, slices.Concat(ring.Keys, added)); err != nil {
		// If ctx is done, so are the locks, and the rollback is left to the retries.
		rollback, cancel := context.WithTimeout(ctx, keyRollbackTimeout)
		defer cancel()
		_ = m.retire(rollback, ring, retireSteps(ring.Keys, r)) // the record has the error
		return "", fmt.Errorf("the mesh of %s keeps its gossip keys: %w", m.Self.Cluster, err)
	}
	r.Retire = fingerprintsOf(old)
	r.Rollback = false
	if err := m.save(ctx, mergeKeysKey, r); err != nil {
		return "", err
	}
	m.Log.Info("switching to the gossip keys of another mesh", "cluster", peer)
	if err := m.retire(ctx, ring, [][][]byte{slices.Concat(keys, old), keys}); err != nil {
		return nodelink.Sanitize(err.Error()), ctx.Err()
	}
	return "", nil
}

// spread makes keys the ring of the whole mesh.
func (m *merger) spread(ctx context.Context, ring *gossip.Ring, keys [][]byte) error {
	ring.At = max(ring.At+1, uint64(time.Now().UnixMilli()))
	ring.Keys = keys
	return m.rings.distribute(ctx, &rpc.KeyringRequest{At: ring.At, Keys: keys})
}

// retire takes the last steps of a switch or a rollback, and updates its record.
func (m *merger) retire(ctx context.Context, ring gossip.Ring, steps [][][]byte) error {
	for _, keys := range steps {
		if err := m.spread(ctx, &ring, keys); err != nil {
			m.postpone(ctx, mergeKeysKey, err, 0)
			return err
		}
	}
	return m.Store.Delete(ctx, mergeKeysKey)
}

// resumeKeys finishes a switch or a rollback, if all clusters respond.
func (m *merger) resumeKeys(ctx context.Context, all mergeplan.Mesh) error {
	if c, down := all.Down(); down {
		return errUnreachable(c)
	}
	h := newSurveyHold(ctx)
	defer h.release()
	err := h.within(func() (err error) {
		all, err = m.surveyMesh(h, &rpc.SurveyRequest{MergeId: newMergeID(), Isolated: true})
		return err
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(h.ctx, switchTimeout)
	defer cancel()
	r, _, found, err := m.load(ctx, mergeKeysKey) // it may have changed before the lock
	if !found {
		return err
	}
	local, err := m.node.describe(ctx)
	if err != nil {
		return err
	}
	ring, err := m.currentRing(ctx, local)
	if err != nil {
		return err
	}
	ring.At = max(ring.At, all.RingAt())
	return m.retire(ctx, ring, retireSteps(ring.Keys, r))
}

// ShareKeys returns this mesh's gossip keys, or switches it to the caller's.
func (s mergesServer) ShareKeys(ctx context.Context, req *rpc.ShareKeysRequest) (*rpc.ShareKeysResponse, error) {
	v := s.v
	t, local, joiner, _, err := v.authenticateJoiner(ctx, req.GetToken(), req.GetJoiner())
	if err != nil {
		return nil, err
	}
	if lock, err := v.Store.Get(ctx, mergeLockKey); err != nil || string(lock.Value) != joiner.MergeID {
		return nil, rpc.Reject(codes.FailedPrecondition, rpc.Refusal_UNKNOWN, "it is not locked for this merge; try again")
	}
	if (len(req.GetKeys()) > 0 && gossipkeys.Check(req.GetKeys()) != nil) || gossipkeys.CheckTime(req.GetAfter()) != nil {
		return nil, rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN, "the gossip keys are invalid")
	}
	// The token stays valid, so that an interrupted connect can be repeated, but only
	// for the cluster that knows the keys.
	if err := v.tokens.Reserve(ctx, t.Found, joiner.Info.Name, joiner.Authority); err != nil {
		return nil, v.localFailure(err)
	}
	v.Log.Info("sharing gossip keys with another mesh", "cluster", joiner.Info.Name, "token", t.ID)
	if len(req.GetKeys()) == 0 {
		ring, err := v.merger.currentRing(ctx, local)
		if err != nil {
			return nil, v.localFailure(err)
		}
		return &rpc.ShareKeysResponse{Keys: ring.Keys}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, switchTimeout)
	defer cancel()
	pending, err := v.merger.switchKeys(ctx, local, joiner.Info.Name, req.GetKeys(), req.GetAfter())
	if err != nil {
		v.Log.Warn("failed to switch to the gossip keys of another mesh", "cluster", joiner.Info.Name, "error", err)
		return nil, rpc.Reject(codes.FailedPrecondition, rpc.Refusal_UNKNOWN, "%s", shownTo(t.Scope.Limited(), err.Error()))
	}
	return &rpc.ShareKeysResponse{Pending: shownTo(t.Scope.Limited(), pending)}, nil
}

// shareKeys gives both meshes the keys that the plan has chosen.
func (c *connect) shareKeys() (pending string, err error) {
	plan := c.merge
	merger := c.connector.merger
	ctx, cancel := c.withTimeout(plan.hold.ctx, switchTimeout, rtt.Request)
	defer cancel()
	req := &rpc.ShareKeysRequest{
		Token: c.credential(), Joiner: c.own.Message(), After: max(plan.Ours.RingAt(), plan.Theirs.RingAt()),
	}
	if plan.Follower != c.own.Info.Name {
		ring, err := merger.currentRing(ctx, c.local)
		if err != nil {
			return "", err
		}
		req.Keys = ring.Keys
	}
	resp, err := rpc.NewMergesClient(c.link.GRPC).ShareKeys(ctx, req)
	if err != nil || len(req.Keys) > 0 {
		return nodelink.Sanitize(resp.GetPending()), rpc.FromPeer(c.token.Cluster, err)
	}
	if err := gossipkeys.Check(resp.GetKeys()); err != nil {
		return "", fmt.Errorf("cluster %s: %w", c.token.Cluster, err)
	}
	return merger.switchKeys(ctx, c.local, c.token.Cluster, resp.GetKeys(), req.After)
}
