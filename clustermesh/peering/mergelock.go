package peering

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/preflight"
	"causeway/internal/wait"
	"causeway/kvstore"
)

const (
	// mergeLockKey has the ID of the merge or rotation that may change the gossip keys.
	// Meanwhile no other connect writes a record: its peer would miss the change.
	mergeLockKey = kvstore.PrivatePrefix + "merging"
	maxMergeID   = 64
	// mergeLockWait is how long a Join waits for that lock. It is below joinTimeout.
	mergeLockWait = 5 * time.Second
)

func errMerging(cluster string) error {
	return fmt.Errorf("the mesh of cluster %s is being merged with another, or is rotating its gossip keys: "+
		"try again in a minute", cluster)
}

// awaitUnlocked waits until no merge has locked this cluster, except the one with
// the given ID. The condition holds until that changes.
func awaitUnlocked(
	ctx context.Context, cfg *Config, mergeID string, patience time.Duration,
) (kvstore.Condition, error) {
	for began := time.Now(); ; {
		entry, err := cfg.Store.Get(ctx, mergeLockKey)
		switch {
		case errors.Is(err, kvstore.ErrNotFound):
			return kvstore.Condition{Key: mergeLockKey}, nil
		case err != nil:
			return kvstore.Condition{}, fmt.Errorf("cannot read the local etcd: %w", err)
		case string(entry.Value) == mergeID:
			return kvstore.Condition{Key: mergeLockKey, Revision: entry.Revision}, nil
		case time.Since(began) > patience || !wait.Sleep(ctx, 50*time.Millisecond):
			return kvstore.Condition{}, busyError{errMerging(cfg.Self.Cluster)}
		}
	}
}

// awaitOtherMerge is the issuer's awaitUnlocked. Join calls it before it reads the
// gossip keys, which the merge may change.
func (v *server) awaitOtherMerge(ctx context.Context, req *rpc.JoinRequest) (unlocked kvstore.Condition, err error) {
	joiner := req.GetJoiner()
	if joiner.GetProtocol() != preflight.Protocol {
		return unlocked, nil // Join rejects it
	}
	if _, err := v.authenticateToken(ctx, req.GetToken(), joiner.GetCluster().GetName()); err != nil {
		return unlocked, err
	}
	unlocked, err = awaitUnlocked(ctx, v.Config, joiner.GetMergeId(), mergeLockWait)
	switch {
	case isBusy(err):
		return unlocked, rpc.Reject(codes.Aborted, rpc.Refusal_UNKNOWN, "%s", err)
	case err != nil:
		return unlocked, v.localFailure(err)
	}
	return unlocked, nil
}

// awaitOtherMerge is the joiner's awaitUnlocked. It also updates the joiner's
// description, because any merge may have changed its keys and peers since preflight.
func (c *connect) awaitOtherMerge(ctx context.Context) error {
	_, err := awaitUnlocked(ctx, c.local.Config, c.own.MergeID, mergeTimeout)
	if err != nil || len(c.own.Peers) == 0 {
		return err
	}
	local, err := c.connector.node.describe(ctx)
	if err != nil {
		return err
	}
	own, err := local.side(ctx)
	if err == nil {
		c.local = local
		c.own.Ring = own.Ring
		c.own.Peers = own.Peers
	}
	return err
}
