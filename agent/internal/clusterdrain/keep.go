package clusterdrain

import (
	"context"
	"errors"
	"time"

	"causeway/agent/statefile"
	"causeway/identity"
	"causeway/internal/kv"
)

// checkInterval is how long a lost drain waits before it is written back, so that a node that
// knows of its undoing comes first. Followers keep a lost entry for at least 30 s. It is
// also the pause after a failed write.
const checkInterval = 10 * time.Second

// Run saves the newest decision, and writes it back if etcd loses it or gets an older one,
// until ctx is done. It sends no requests in a cluster that has never been drained.
func (d *Drainer) Run(ctx context.Context) error {
	var (
		saved   *identity.Drain
		batches <-chan kv.Batch
		check   <-chan time.Time
	)
	for {
		drain, changed := d.current()
		if saved == nil || *saved != drain {
			d.save(drain)
			saved = &drain
		}
		if batches == nil && !drain.Since.IsZero() {
			batches = d.Store.Watch(ctx, d.key())
		}

		waited := false
		select {
		case <-changed:
			continue
		case <-ctx.Done():
			return nil
		case _, open := <-batches:
			if !open {
				return nil
			}
		case <-check:
			check, waited = nil, true
		}

		if !d.republish(ctx, waited) && check == nil {
			check = time.After(checkInterval)
		}
	}
}

func (d *Drainer) save(drain identity.Drain) {
	var err error
	if drain.Since.IsZero() {
		err = statefile.Remove(d.File)
	} else {
		err = statefile.Save(d.File, identity.EncodeDrain(drain))
	}
	if err != nil {
		d.Log.Error("failed to save the cluster's drain state; after a restart it applies only once etcd responds",
			"error", err)
	}
}

// republish writes this node's entry if etcd's is missing or older. It returns false if
// that is still to be done.
func (d *Drainer) republish(ctx context.Context, waited bool) (done bool) {
	drain, _ := d.current() // first, because the follower may overtake the read
	if drain.Since.IsZero() {
		return true
	}

	entry, err := d.Store.Get(ctx, d.key())
	switch {
	case errors.Is(err, kv.ErrNotFound):
		if drain.Drained && !waited {
			return false
		}
	case err != nil:
		return false
	default:
		// An entry that cannot be decoded may be a later release's.
		stored, err := identity.DecodeDrain(d.key(), entry.Value)
		if err != nil || !stored.Since.Before(drain.Since) {
			return true
		}
	}

	if d.write(ctx, drain, entry.Revision) != nil {
		return false
	}
	d.Log.Warn("etcd had lost the cluster's drain state; restored it", "drained", drain.Drained, "since", drain.Since)
	return true
}
