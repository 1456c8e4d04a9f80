package upstream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"causeway/internal/wait"
	"causeway/kvstore"
)

const (
	pollInterval = 5 * time.Second
	storeTimeout = 10 * time.Second
	// claimTime keeps other renewers, such as those of several etcd members, from
	// asking too. It exceeds vaultTimeout.
	claimTime = time.Minute
	// patience is how long a request may wait before that is reported.
	patience = 15 * time.Second
)

// Renewer keeps the intermediate in a Store fresh.
type Renewer struct {
	Spec    *Spec
	Profile Profile
	Signer  Signer
	Items   Items
	Store   Store
	Log     *slog.Logger
}

// Run renews until ctx ends. Only the leader should run it.
func (r *Renewer) Run(ctx context.Context) {
	for last := ""; ; {
		switch err := r.Sync(ctx); {
		case err == nil || ctx.Err() != nil:
			last = ""
		case err.Error() != last:
			last = err.Error()
			r.Log.Warn("failed to renew an intermediate CA; will retry", "ca", r.Profile.CommonName, "error", err)
		}
		if !wait.Sleep(ctx, pollInterval) {
			return
		}
	}
}

// Sync obtains an intermediate if one is due.
func (r *Renewer) Sync(ctx context.Context) error {
	order, err := r.claim(ctx)
	if order == "" || err != nil {
		return err
	}
	started := time.Now()
	reported := ""
	in, err := r.obtain(ctx, func(reason string) {
		if reason != reported && time.Since(started) > patience && r.update(ctx, func(record *Record, _ string) bool {
			record.Attempt.Error = r.describe(reason)
			return record.Attempt.Order == order
		}) == nil {
			reported = reason
		}
	})
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil {
		err = errors.New(r.describe(err.Error()))
		return errors.Join(err, r.update(ctx, func(record *Record, _ string) bool {
			record.Attempt.Failures++
			record.Attempt.Error, record.Attempt.RetryAt = err.Error(), time.Now().Add(record.backoff(time.Now())).UTC()
			return record.Attempt.Order == order
		}))
	}
	in.Order = order
	err = r.update(ctx, func(record *Record, _ string) bool {
		*record = Record{Current: in, Previous: record.Current}
		return true
	})
	if err == nil {
		r.Log.Info("obtained an intermediate CA", "ca", r.Profile.CommonName, "upstream", r.Spec.String(),
			"expires", in.Expires)
	}
	return err
}

// describe returns one line of limited length, whatever the upstream has sent.
func (r *Renewer) describe(cause string) string {
	return fmt.Sprintf("%s: %.500s", r.Spec, strings.Join(strings.Fields(cause), " "))
}

// claim records the start of an attempt, and returns its order. That is empty if
// none is due.
func (r *Renewer) claim(ctx context.Context) (order string, err error) {
	err = r.update(ctx, func(record *Record, request string) bool {
		order = strings.TrimSpace(r.Spec.text + " " + r.Profile.TrustDomain + " " + request)
		if !record.due(order, time.Now()) {
			order = ""
			return false
		}
		if record.Attempt.Order != order {
			record.Attempt = attempt{Order: order}
		}
		record.Attempt.RetryAt = time.Now().Add(claimTime).UTC()
		return true
	})
	return order, err
}

func (r *Renewer) obtain(ctx context.Context, waiting func(string)) (*Intermediate, error) {
	reading, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	items, err := r.Items(reading)
	if err != nil {
		return nil, err
	}
	key, err := newKey()
	if err != nil {
		return nil, err
	}
	csr, err := newCSR(r.Profile, key)
	if err != nil {
		return nil, err
	}
	response, err := r.Signer.Sign(ctx, Request{Profile: r.Profile, CSR: csr, Waiting: waiting})
	if err != nil {
		return nil, err
	}
	in, err := verify(response, string(items[itemRoots]), r.Profile, key, time.Now().UTC())
	if err != nil {
		return nil, fmt.Errorf("its response was rejected: %w", err)
	}
	return in, nil
}

// update stores the record if change returns true. The Secret has other writers,
// so a conflict repeats it.
func (r *Renewer) update(ctx context.Context, change func(record *Record, request string) bool) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	for {
		stored, err := r.Store.Load(ctx)
		if err != nil {
			return fmt.Errorf("read the stored intermediate: %w", err)
		}
		record := Decode(stored.Data)
		if !change(&record, stored.Request) {
			return nil
		}
		data, _ := json.Marshal(record) // It has only strings, numbers and times.
		if err = r.Store.Save(ctx, data, stored.Version); err == nil {
			return nil
		}
		if !errors.Is(err, kvstore.ErrConflict) || !wait.Sleep(ctx, 100*time.Millisecond) {
			return fmt.Errorf("store the intermediate: %w", err)
		}
	}
}
