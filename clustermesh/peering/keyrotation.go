package peering

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering/internal/mergeplan"
	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/internal/wait"
)

const (
	// keyLockTimeout is how long a rotation waits for another, or for a connect.
	keyLockTimeout = 20 * time.Second
	// keyChangeTimeout limits a rotation, with that wait.
	keyChangeTimeout = keyLockTimeout + switchTimeout
)

// keyRotator changes the gossip keys of the whole mesh. It holds the locks of a merge,
// so that no two changes interleave and no joining cluster misses a step.
type keyRotator struct {
	*Config
	records *peerstore.Store
	client  *peerclient.Client
	rings   *ringUpdater
	merger  *merger
}

// GossipKeys manages the mesh's gossip keys, through a CA holder if necessary.
type GossipKeys struct {
	role    maintainer
	holders *holderDirectory
}

// Change takes one step of a manual rotation. It returns once the live nodes of
// all clusters have taken it, including clusters that are not peers of this one.
func (g GossipKeys) Change(ctx context.Context, change gossip.KeyChange) error {
	return g.role.changeKeys(ctx, change)
}

func (k *keyRotator) changeKeys(ctx context.Context, change gossip.KeyChange) error {
	return k.takeSteps(ctx, func(ring gossip.Ring, all mergeplan.Mesh) ([][][]byte, error) {
		if err := all.CheckCurrent(ring); err != nil {
			return nil, err
		}
		next, err := change.Apply(ring.Keys)
		// The first step completes an earlier command that failed halfway.
		return [][][]byte{ring.Keys, next}, err
	})
}

// rotate replaces the keys with a new one. Each attempt has its own, because a node or
// peer may have been removed since the last.
func (k *keyRotator) rotate(ctx context.Context, retry bool) error {
	if retry {
		if err := k.repeatLastStep(ctx); err != nil {
			return err
		}
	}
	return k.takeSteps(ctx, func(ring gossip.Ring, all mergeplan.Mesh) ([][][]byte, error) {
		old := all.KeysInUse(ring.Keys)
		key := [][]byte{gossip.NewKey()}
		return [][][]byte{slices.Concat(old, key), slices.Concat(key, old), key}, all.CheckCurrent(ring)
	})
}

// repeatLastStep waits for lagging nodes without the locks, which would block connects.
func (k *keyRotator) repeatLastStep(ctx context.Context) error {
	h, all, err := k.survey(ctx, "")
	if err != nil {
		return err
	}
	h.release()
	ring, err := k.ring(ctx)
	if err != nil || len(ring.Keys) == 1 || ring.At < all.RingAt() {
		return err
	}
	return k.rings.distribute(ctx, &rpc.KeyringRequest{At: ring.At, Keys: ring.Keys})
}

// takeSteps gives the mesh each keyring of a plan, once all nodes have the one before.
func (k *keyRotator) takeSteps(ctx context.Context, plan func(gossip.Ring, mergeplan.Mesh) ([][][]byte, error)) error {
	ctx, cancel := context.WithTimeout(ctx, keyChangeTimeout)
	defer cancel()
	if err := k.rings.distribute(ctx, &rpc.KeyringRequest{}); err != nil {
		return fmt.Errorf("all clusters must respond, so no gossip key was changed: %w", err)
	}
	h, all, err := k.lock(ctx)
	if err != nil {
		return fmt.Errorf("no gossip key was changed: %w", err)
	}
	defer h.release()
	ring, err := k.ring(h.ctx)
	if err != nil {
		return err
	}
	steps, err := plan(ring, all)
	if err != nil {
		return err
	}
	at := max(ring.At, all.RingAt())
	// A cluster without peers may be waiting for its backup, so its keys must not
	// become newer than those of its mesh.
	if len(all) > 1 {
		at = max(at, uint64(time.Now().UnixMilli()))
	}
	for _, keys := range steps {
		at++
		if err := k.rings.distribute(h.ctx, &rpc.KeyringRequest{At: at, Keys: keys}); err != nil {
			return err
		}
	}
	return nil
}

func (k *keyRotator) ring(ctx context.Context) (gossip.Ring, error) {
	local, err := k.rings.node.describe(ctx)
	if err != nil {
		return gossip.Ring{}, err
	}
	return k.merger.currentRing(ctx, local)
}

func (k *keyRotator) lock(ctx context.Context) (*surveyHold, mergeplan.Mesh, error) {
	for began := time.Now(); ; {
		h, all, err := k.survey(ctx, newMergeID())
		// A random pause separates rotations that each got some of the locks.
		pause := rand.N(min(200*time.Millisecond+time.Since(began), 5*time.Second))
		if !isBusy(err) || time.Since(began) > keyLockTimeout || !wait.Sleep(ctx, pause) {
			return h, all, err
		}
	}
}

// survey fails if a cluster is down. It locks the mesh unless id is empty.
func (k *keyRotator) survey(ctx context.Context, id string) (h *surveyHold, all mergeplan.Mesh, err error) {
	h = newSurveyHold(ctx)
	err = h.within(func() (err error) {
		all, err = k.merger.surveyMesh(h, &rpc.SurveyRequest{MergeId: id, Isolated: true})
		if c, down := all.Down(); err == nil && down {
			return errUnreachable(c)
		}
		return err
	})
	return h, all, err
}
