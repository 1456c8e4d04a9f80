// Package publish stores gateway rows in the cluster's etcd, from one elected
// writer at a time.
//
// Every write is conditional on the leader's key, so a writer that was paused
// or partitioned cannot overwrite its successor's rows. Any failure ends the
// term, and each term starts with a full sync. That one mechanism covers etcd
// outages, writes with an unknown outcome, data loss and restored backups.
package publish

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"causeway/internal/wait"
	"causeway/kvstore"
)

// LeaderKey exists while a writer is elected.
const LeaderKey = kvstore.PrivatePrefix + "gateway/leader"

const (
	// leaseTTL is how long a standby waits for a leader that has crashed.
	leaseTTL = 5 * time.Second
	// releaseTimeout limits the delay of a shutdown while etcd is down.
	releaseTimeout = 2 * time.Second
	// Bounds of the backoff between terms that fail.
	firstRetry = 100 * time.Millisecond
	lastRetry  = 3 * time.Second
)

var errDeposed = errors.New("the leader key in etcd expired or changed, or etcd was restored")

// Config describes a candidate.
type Config struct {
	// Holder names the candidate in the leader key, for operators.
	Holder string
	Log    *slog.Logger
}

// Lead takes part in the election until ctx ends or the store is closed. It
// calls lead for each term, with a context that ends with the term. Returning
// from lead ends the term too. The leader key is released after lead returns,
// so that a standby takes over at once.
func Lead(
	ctx context.Context, store kvstore.Store, cfg Config,
	lead func(context.Context, *Term) error,
) error {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}

	pauses := wait.NewBackoff(firstRetry, lastRetry)
	for {
		err := AwaitVacancy(ctx, store, LeaderKey)
		start := time.Now()
		if err == nil {
			err = campaign(ctx, store, cfg, lead)
		}

		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, kvstore.ErrClosed):
			return err
		case err == nil, errors.Is(err, kvstore.ErrConflict), time.Since(start) > leaseTTL:
			pauses.Reset()
		}
		if err != nil && !errors.Is(err, kvstore.ErrConflict) {
			cfg.Log.Warn("cannot publish the gateway configuration; retrying", "error", err)
		}

		if !wait.Sleep(ctx, pauses.NextBackOff()) {
			return nil
		}
	}
}

// AwaitVacancy returns when a leader key does not exist.
func AwaitVacancy(ctx context.Context, store kvstore.Store, key string) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	taken := false
	listed := false
	for batch := range store.Watch(ctx, key) {
		for _, event := range batch.Events {
			if event.Key == key {
				taken = event.Kind == kvstore.EventPut
			}
		}
		listed = listed || batch.Listed
		if listed && !taken {
			return nil
		}
	}
	return kvstore.ErrClosed
}

// campaign serves one term. It returns ErrConflict if another candidate won.
func campaign(
	ctx context.Context, store kvstore.Store, cfg Config,
	lead func(context.Context, *Term) error,
) error {
	value, err := json.Marshal(map[string]string{"holder": cfg.Holder, "term": rand.Text()})
	if err != nil {
		return err
	}

	held, err := store.Hold(ctx, LeaderKey, value, leaseTTL)
	if err != nil {
		return fmt.Errorf("leader election: %w", err)
	}

	cfg.Log.Info("elected to publish the gateway configuration")
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
		defer cancel()
		_ = held.Release(ctx) // Otherwise the key expires.
	}()

	ctx, end := context.WithCancelCause(ctx)
	term := newTerm(store, held.Revision, cfg.Log, ctx.Done())
	var tasks sync.WaitGroup
	tasks.Go(func() { end(awaitLoss(ctx, store, held, value)) })
	tasks.Go(func() { end(term.run(ctx)) })
	tasks.Go(func() { end(lead(ctx, term)) })
	tasks.Wait()
	if err := context.Cause(ctx); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

// awaitLoss returns when the key is no longer held. A second listing counts as
// a loss, because a restored backup may have this term's key but older rows.
func awaitLoss(ctx context.Context, store kvstore.Store, held *kvstore.Held, value []byte) error {
	batches := store.Watch(ctx, LeaderKey)
	for ours, listed := false, false; ; {
		select {
		case <-held.Lost:
			return errDeposed
		case batch, ok := <-batches:
			if !ok {
				return kvstore.ErrClosed
			}
			for _, event := range batch.Events {
				if event.Key == LeaderKey {
					ours = string(event.Value) == string(value)
				}
			}
			if (batch.Listed && listed) || (!ours && (listed || batch.Listed)) {
				return errDeposed
			}
			listed = listed || batch.Listed
		}
	}
}
