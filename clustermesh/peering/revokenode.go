package peering

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"causeway/clustermesh/peering/records"
	"causeway/internal/wait"
	"causeway/kvstore"
)

const (
	// upkeepKey is held while a CA holder changes credentials at peers.
	upkeepKey = kvstore.PrivatePrefix + "peering-upkeep"
	// Unfinished work is retried after minUpkeepRetry, doubling up to maxUpkeepRetry.
	minUpkeepRetry = time.Second
	maxUpkeepRetry = 30 * time.Second
	// reassertInterval is how often peers are asked again to restrict this
	// cluster, because a peer may restore a record from before the restriction.
	reassertInterval = time.Hour
)

// CutOffResult is the outcome of one step of [Holder.CutOff].
type CutOffResult struct {
	// Peer is empty for the rotation of the gossip keys.
	Peer string `json:"peer,omitempty"`
	Done bool   `json:"done"`
	// Detail describes in one sentence the work done, or the work remaining and
	// why.
	Detail string `json:"detail"`
}

// CutOff replaces the secrets that a revoked node shared with the others: the
// cluster's user at each peer, the link keys and the gossip keys. The node must
// already have lost its etcd user and its entry.
//
// If the error is nil, the work is recorded in etcd, and the CA holders retry the
// steps that are not done. Calling CutOff again would start all of them over.
//
// A peer that is down delays the rotation of the gossip key, and a transit node stops relaying
// until its agent has the new link key.
func (h *Holder) CutOff(ctx context.Context) ([]CutOffResult, error) {
	peers, err := h.records.List(ctx)
	if err != nil {
		return nil, err
	}
	var results []CutOffResult
	err = h.locked(ctx, func() error {
		for _, p := range peers {
			if err := h.records.Update(ctx, p, func(p *records.Peer) { p.Exposed = h.Now() }); err != nil {
				return err
			}
		}
		if err := h.Store.Put(ctx, rotationKey, records.Encode(rotation{Since: h.Now().UTC()})); err != nil {
			return fmt.Errorf("request new gossip keys: %w", err)
		}
		defer h.wakeUp()
		results, err = h.upkeep(ctx, false)
		return err
	})
	return results, err
}

func (h *Holder) wakeUp() {
	wait.Notify(h.wake)
}

// locked runs do while no other holder changes credentials at peers.
func (h *Holder) locked(ctx context.Context, do func() error) error {
	for {
		held, err := h.Store.Hold(ctx, upkeepKey, []byte(h.Self.Node), replicaTTL)
		if err == nil {
			defer release(ctx, held)
			return do()
		}
		if !errors.Is(err, kvstore.ErrConflict) {
			return fmt.Errorf("lock the peer records: %w", err)
		}
		if !wait.Sleep(ctx, 100*time.Millisecond) {
			return fmt.Errorf("another CA holder is updating the peers: %w", ctx.Err())
		}
	}
}

// runUpkeep converts existing connections and completes partial CutOff calls.
func (h *Holder) runUpkeep(ctx context.Context) error {
	var asserted time.Time
	pauses := wait.NewBackoff(minUpkeepRetry, maxUpkeepRetry)
	for {
		all := time.Since(asserted) > reassertInterval
		if h.hasUpkeep(ctx, all) {
			err := h.locked(ctx, func() error {
				_, err := h.upkeep(ctx, all)
				return err
			})
			if err == nil && all {
				asserted = time.Now()
			}
		}
		select {
		case <-time.After(pauses.NextBackOff()):
		case <-h.wake:
			pauses.Reset()
		case <-ctx.Done():
			return nil
		}
	}
}

// needsUpkeep excludes a joining peer, whose record the connect is still
// writing.
func (h *Holder) needsUpkeep(p records.Peer, all bool) bool {
	return !p.Exposed.IsZero() ||
		(p.State == records.Connected && (all || p.Access != records.AccessRead || p.Seal != sealOf(h.cfg.Authority, p)))
}

func (h *Holder) hasUpkeep(ctx context.Context, all bool) bool {
	if _, err := h.Store.Get(ctx, rotationKey); err == nil {
		return true
	}
	peers, _ := h.records.List(ctx) // the store logs its outages
	return slices.ContainsFunc(peers, func(p records.Peer) bool { return h.needsUpkeep(p, all) })
}

// upkeep tries each piece of outstanding work once. The caller holds upkeepKey.
func (h *Holder) upkeep(ctx context.Context, all bool) ([]CutOffResult, error) {
	peers, err := h.records.List(ctx)
	if err != nil {
		return nil, err
	}
	peers = slices.DeleteFunc(peers, func(p records.Peer) bool { return !h.needsUpkeep(p, all) })
	results := make([]CutOffResult, len(peers))
	var calls sync.WaitGroup
	for i, p := range peers {
		calls.Go(func() {
			results[i] = peerResult(p.Name(), h.restrict(ctx, p))
			if results[i].Done && p.ByTransit() {
				results[i].Detail += ", and the link key"
			}
		})
	}
	calls.Wait()
	return append(results, h.rotateIfDue(ctx)...), nil
}

func peerResult(peer string, err error) CutOffResult {
	if err != nil {
		return CutOffResult{Peer: peer, Detail: fmt.Sprintf("the node keeps its access until a retry succeeds: %s", err)}
	}
	return CutOffResult{Peer: peer, Done: true, Detail: "replaced this cluster's user and certificate"}
}
