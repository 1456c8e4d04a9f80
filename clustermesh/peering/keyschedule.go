package peering

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/gossipkeys"
	"causeway/clustermesh/peering/records"
	"causeway/internal/codec"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/kvstore"
)

const (
	// keyLifetime keeps 2,000 nodes at 20 packets per second below the 2^32 messages
	// that NIST SP 800-38D allows an AES-GCM key with random nonces.
	keyLifetime = 24 * time.Hour
	// keyScheduleDelay is how long a process runs before it schedules a rotation. A new
	// cluster's keys are replaced anyway when it connects or is restored.
	keyScheduleDelay = 10 * time.Minute
	// manualKeyGrace is how long a rotation leaves a manual one undisturbed.
	manualKeyGrace = 2 * time.Minute
	// keyClaim is how long other processes leave an attempt to the one that began it.
	keyClaim = keyChangeTimeout + 2*keyringTimeout
)

// needsWork also holds if the clock was ahead when the record was written.
func needsWork(e gossipkeys.Expiry, now time.Time) bool {
	if !e.Retry.IsZero() {
		return !now.Before(e.Retry) || e.Retry.Sub(now) > 2*keyClaim
	}
	return len(e.Keys) == 0 || !now.Before(e.Due) || e.Due.Sub(now) > 2*keyLifetime ||
		(e.Exposed && e.Due.Sub(now) > keyClaim)
}

// watchedExpiry is a process's copy of the record, or nil.
type watchedExpiry struct {
	atomic.Pointer[gossipkeys.Expiry]
}

// apply reports whether the event is about the record.
func (w *watchedExpiry) apply(event kvstore.Event) bool {
	if event.Key != gossipkeys.ExpiryKey {
		return false
	}
	e := new(gossipkeys.Expiry)
	if event.Kind == kvstore.EventDelete || codec.Unmarshal(event.Value, e) != nil {
		e = nil
	}
	w.Store(e)
	return true
}

// Problems reports a rotation of the gossip keys that is overdue and fails.
func (g GossipKeys) Problems() problem.List {
	switch e := g.holders.expiry.Load(); {
	case e == nil || e.Problem == "":
	case e.Exposed:
		return problem.List{problem.New(problem.Gossip,
			"a disconnected or rebuilt cluster had the gossip keys, and rotating them is retried: %s",
			e.Problem)}
	case g.holders.Now().Sub(e.Due) > keyLifetime:
		return problem.List{problem.New(problem.Gossip,
			"the daily rotation of the gossip keys is overdue, and is retried: %s", e.Problem)}
	}
	return nil
}

// run rotates expired keys until ctx is done. The jitter lets one process claim the
// record before the others try.
func (k *keyRotator) run(ctx context.Context, watched *holderDirectory) error {
	for began := k.Now(); wait.Sleep(ctx, time.Second/2+rand.N(time.Second)); {
		k.ensureSealSecret(ctx, watched)
		e := watched.expiry.Load()
		if (e == nil && k.Now().Sub(began) > keyScheduleDelay) || (e != nil && needsWork(*e, k.Now())) {
			if err := k.expire(ctx); err != nil {
				k.Log.Debug("failed to update the expiry of the gossip keys", "error", err)
			}
		}
	}
	return nil
}

// expire takes the next step for the stored record.
func (k *keyRotator) expire(ctx context.Context) error {
	entry, err := k.Store.Get(ctx, gossipkeys.ExpiryKey)
	if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
		return err
	}
	now := k.Now().UTC()
	e := gossipkeys.Expiry{Due: now.Add(keyLifetime)}
	_ = codec.Unmarshal(entry.Value, &e) // a missing or damaged record starts a new schedule
	ring, _, err := k.rings.readRing(ctx)
	if err != nil || !needsWork(e, now) {
		return err
	}
	held := fingerprintsOf(ring.Keys)
	remain := slices.ContainsFunc(held, func(key string) bool { return slices.Contains(e.Keys, key) })
	switch attempted := !e.Retry.IsZero(); {
	case len(e.Keys) == 0:
		e.Keys = held
	case attempted: // its last step may have reached only this cluster
		return k.attempt(ctx, e, entry.Revision)
	case !remain:
		e = gossipkeys.Expiry{Due: now.Add(keyLifetime), Keys: held}
	case len(held) > 1 && now.Sub(e.Due).Abs() < manualKeyGrace:
		return nil
	default:
		return k.attempt(ctx, e, entry.Revision)
	}
	return k.writeExpiry(ctx, e, entry.Revision)
}

// attempt claims the record and rotates. A disconnect meanwhile replaces the record,
// which then stays.
func (k *keyRotator) attempt(ctx context.Context, e gossipkeys.Expiry, revision int64) error {
	e.Retry = k.Now().Add(keyClaim).UTC()
	if err := k.writeExpiry(ctx, e, revision); err != nil {
		return err
	}
	claimed, err := k.Store.Get(ctx, gossipkeys.ExpiryKey)
	if err != nil || !slices.Equal(claimed.Value, records.Encode(e)) {
		return err
	}
	if err := k.rotate(ctx, e.Problem != ""); err == nil {
		k.Log.Info("rotated the gossip keys")
		e = gossipkeys.Expiry{Due: k.Now().Add(keyLifetime).UTC()}
	} else {
		pause := min(max(k.Now().Sub(e.Due)/8, minUpkeepRetry), maxUpkeepRetry)
		e.Retry = k.Now().Add(pause).UTC()
		if ctx.Err() == nil && e.Problem != nodelink.Sanitize(err.Error()) {
			k.Log.Warn("failed to rotate the gossip keys; will retry", "error", err)
			e.Problem = nodelink.Sanitize(err.Error())
		}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	return k.writeExpiry(ctx, e, claimed.Revision)
}

func (k *keyRotator) writeExpiry(ctx context.Context, e gossipkeys.Expiry, revision int64) error {
	return k.Store.Txn(ctx, []kvstore.Condition{{Key: gossipkeys.ExpiryKey, Revision: revision}},
		[]kvstore.Op{{Kind: kvstore.OpPut, Key: gossipkeys.ExpiryKey, Value: records.Encode(e)}})
}
