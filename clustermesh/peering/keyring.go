package peering

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/gossipkeys"
	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/internal/codec"
	"causeway/internal/wait/rtt"
	"causeway/kvstore"
)

// A revoked node or a former peer can decrypt gossip, so keys never travel by it. They
// go from cluster to cluster over the peering API, and to nodes through their etcd.
// This file has one step; keyrotation.go, keyschedule.go and keyrepair.go use it.

const (
	// rotationKey exists while a revoked node knows the gossip keys.
	rotationKey = records.HoldersPrefix + "rotation"
	// keyringTimeout bounds one step of a rotation in a cluster and in the peers that
	// it passes the step to.
	keyringTimeout = 15 * time.Second
)

// rotation is the value of rotationKey.
type rotation struct {
	Since time.Time `json:"since"`
	// Problem is why the last attempt failed.
	Problem string `json:"problem,omitempty"`
}

// rotateIfDue returns no result if no rotation is due.
func (h *Holder) rotateIfDue(ctx context.Context) []CutOffResult {
	entry, err := h.Store.Get(ctx, rotationKey)
	if errors.Is(err, kvstore.ErrNotFound) {
		return nil
	}
	var r rotation
	readable := codec.Unmarshal(entry.Value, &r) == nil
	if err == nil {
		err = h.rotator.rotate(ctx, r.Problem != "")
	}
	if err == nil {
		err = h.Store.Txn(ctx, []kvstore.Condition{{Key: rotationKey, Revision: entry.Revision}}, []kvstore.Op{{
			Kind: kvstore.OpDelete, Key: rotationKey,
		}})
	}
	if err == nil {
		h.Log.Info("rotated the gossip keys")
		return []CutOffResult{{Done: true, Detail: "rotated the gossip keys in all clusters"}}
	}
	if readable && r.Problem != nodelink.Sanitize(err.Error()) {
		r.Problem = nodelink.Sanitize(err.Error())
		h.Log.Warn("failed to rotate the gossip keys; will retry", "error", err)
		_ = h.Store.CompareAndSwap(ctx, rotationKey, entry.Revision, records.Encode(r)) // only for status
	}
	return []CutOffResult{{Detail: "the node can read gossip until a retry succeeds: " + nodelink.Sanitize(err.Error())}}
}

// Keyring takes part in a peer's rotation.
func (c controlServer) Keyring(ctx context.Context, req *rpc.KeyringRequest) (*rpc.KeyringResponse, error) {
	v := c.v
	p, err := v.caller(ctx)
	if err == nil {
		err = v.checkProof(ctx, p.Peer)
	}
	if err != nil {
		return nil, err
	}
	if keys := req.GetKeys(); len(keys) > 0 {
		err = gossipkeys.Check(keys)
	}
	if len(req.GetCovered()) > records.MaxPeers || req.GetAt() > uint64(time.Now().Add(time.Hour).UnixMilli()) {
		err = errors.New("it lists too many clusters, or its time is in the future")
	}
	if err != nil {
		return nil, rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN, "%s", err)
	}
	if err := v.rings.distribute(ctx, req); err != nil {
		return nil, rpc.Reject(codes.Aborted, rpc.Refusal_UNKNOWN, "%s", shownTo(p.Scope.Limited(), err.Error()))
	}
	return &rpc.KeyringResponse{}, nil
}

// ringUpdater applies the steps of a rotation of the gossip keys.
type ringUpdater struct {
	*Config
	records *peerstore.Store
	client  *peerclient.Client
	node    nodeAccess
}

// distribute applies one step locally, and in the peers that no other cluster
// covers.
func (u *ringUpdater) distribute(ctx context.Context, req *rpc.KeyringRequest) error {
	peers, err := u.records.List(ctx)
	if err != nil {
		return err
	}
	peers = slices.DeleteFunc(peers, func(p records.Peer) bool {
		return slices.Contains(req.GetCovered(), p.Name()) || records.Replaceable(p, u.Now())
	})
	next := &rpc.KeyringRequest{
		At: req.GetAt(), Keys: req.GetKeys(), Covered: append(slices.Clone(req.GetCovered()), u.Self.Cluster),
	}
	for _, p := range peers {
		next.Covered = append(next.Covered, p.Name())
	}
	next.Covered = slices.Compact(slices.Sorted(slices.Values(next.Covered)))
	errs := make([]error, len(peers)+1)
	var calls sync.WaitGroup
	for i, p := range peers {
		calls.Go(func() { errs[i+1] = u.sendRing(ctx, p, next) })
	}
	if len(req.GetKeys()) > 0 {
		ctx, cancel := context.WithTimeout(ctx, keyringTimeout)
		defer cancel()
		errs[0] = u.applyRing(ctx, gossipkeys.StoredRing{At: req.GetAt(), Keys: req.GetKeys()})
	}
	calls.Wait()
	errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
	if len(errs) > 0 {
		return nodelink.JoinErrors(errs)
	}
	return nil
}

func (u *ringUpdater) sendRing(ctx context.Context, p records.Peer, req *rpc.KeyringRequest) error {
	base := keyringTimeout
	if len(req.GetKeys()) == 0 {
		base = requestTimeout
	}
	// A peer that accepts the connection may pass the step on, over an unknown
	// distance.
	step, cancel := u.client.Network.WithTimeout(ctx, p.Name(), rtt.Timeout(base, rtt.Max, rtt.Request), 2)
	defer cancel()
	dial, cancel := u.client.Network.WithTimeout(step, p.Name(), base, 2)
	defer cancel()
	err := u.client.Call(dial, p, func(l *rpc.Link) error {
		_, err := rpc.NewControlClient(l.GRPC).Keyring(step, req)
		return err
	})
	u.client.HandleRejection(step, p, err)
	if errors.Is(err, records.ErrLeft) {
		return nil
	}
	return err
}

// applyRing stores a ring, and waits until the cluster's live nodes use it.
func (u *ringUpdater) applyRing(ctx context.Context, ring gossipkeys.StoredRing) error {
	for {
		old, revision, err := u.readRing(ctx)
		switch {
		case err != nil:
		case old.At >= ring.At && slices.EqualFunc(old.Keys, ring.Keys, bytes.Equal): // it arrived by two paths
		case old.At >= ring.At:
			err = fmt.Errorf("the gossip keys of cluster %s were changed at the same time", u.Self.Cluster)
		default:
			ops := []kvstore.Op{{Kind: kvstore.OpPut, Key: gossipkeys.RingKey, Value: records.Encode(ring)}}
			// Not before the last step: a node that is away from etcd holds up the others.
			if len(keysExcept(old.Keys, ring.Keys)) > 0 && len(ring.Keys) == 1 {
				ops = append(ops, kvstore.Op{Kind: kvstore.OpPut, Key: sealSecretKey, Value: newSealSecret()})
			}
			err = u.Store.Txn(ctx, []kvstore.Condition{{Key: gossipkeys.RingKey, Revision: revision}}, ops)
		}
		switch {
		case errors.Is(err, kvstore.ErrConflict):
		case err != nil:
			return err
		default:
			return u.node.awaitRing(ctx, ring.Keys)
		}
	}
}

func (u *ringUpdater) readRing(ctx context.Context) (ring gossipkeys.StoredRing, revision int64, err error) {
	entry, err := u.Store.Get(ctx, gossipkeys.RingKey)
	if err == nil {
		err = codec.Unmarshal(entry.Value, &ring)
	}
	if err != nil {
		return ring, 0, fmt.Errorf("read the gossip keys of cluster %s: %w", u.Self.Cluster, err)
	}
	return ring, entry.Revision, nil
}
