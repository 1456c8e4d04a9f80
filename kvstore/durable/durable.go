// Package durable keeps administrators' decisions through a loss of etcd.
//
// A set has a version for each key, and a tombstone for each deleted one. Copies are in
// etcd, in backups, and in each agent's memory and on its disk. Any of them may be stale.
// An agent merges etcd's copy into its own, and writes back what etcd lacks. So the newest
// decision about a key wins as long as one copy of it survives, in whatever order the
// holders return.
//
// Call Restore with the saved copy, and then Run. Config.Changed applies and saves each
// new copy. docs/develop/formats.md#saved-state has the rules, and formats.md the keys.
package durable

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"reflect"
	"slices"
	"sync"
	"time"

	"causeway/kvstore"
	"causeway/kvstore/batch"
	"causeway/kvstore/standing"
)

const (
	// A write-back waits for etcd to be quiet for writeBackDelay, plus up to as much
	// again. One node then usually writes for all, and none interrupts a long change.
	writeBackDelay = 50 * time.Millisecond
	retryDelay     = time.Second
)

// Config describes a set.
type Config struct {
	Layout
	Store kvstore.Store
	// Changed, if set, is called with each new copy or state, one call at a time. It must
	// not call the Set.
	Changed func(Copy, standing.State)
	// WriteBackDelay, if set, returns how long to leave the write-back of a copy to a node that
	// may have a newer one.
	WriteBackDelay func(Copy) time.Duration
	// Now dates decisions. The default is time.Now.
	Now func() time.Time
	// Log is needed only by Run.
	Log *slog.Logger
}

// Set is one process's copy of a set. It is safe for concurrent use.
type Set struct {
	cfg Config

	mu    sync.Mutex
	known Copy
	state standing.State
	// expected is true if an earlier process had a copy, which is gone.
	expected bool
	// bothCopiesLost is true if etcd has been read since, and has no copy either.
	bothCopiesLost bool
	// failure is why etcd rejects the write-back.
	failure error
}

// New returns a set without a copy.
func New(cfg Config) *Set {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	return &Set{cfg: cfg}
}

// Restore adds a copy from the disk or from a backup.
func (s *Set) Restore(saved Copy) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.become(s.known.Merge(saved), s.state.Loaded())
}

// Expect says that the saved copy is gone. An empty etcd is then no proof of an empty set,
// and the state stays unknown until somebody writes the set.
func (s *Set) Expect() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expected = true
}

// BothCopiesLost reports whether the state is unknown although etcd has been read. See Expect.
func (s *Set) BothCopiesLost() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.bothCopiesLost
}

// Current returns this process's copy.
func (s *Set) Current() (Copy, standing.State) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.known, s.state
}

// become needs mu.
func (s *Set) become(c Copy, state standing.State) {
	if state == s.state && reflect.DeepEqual(c, s.known) {
		return
	}
	s.known = c
	s.state = state
	if s.cfg.Changed != nil {
		s.cfg.Changed(c, state)
	}
}

// absorb merges what etcd has. behind is true if the result should be written back.
func (s *Set) absorb(etcd *stored) (merged Copy, behind bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	merged = s.known.Merge(etcd.copy(s.known))
	s.bothCopiesLost = s.expected && !etcd.exists()
	if s.bothCopiesLost {
		return merged, false
	}
	s.expected = false

	behind = !etcd.hasMark(merged) || len(etcd.differences(merged)) > 0
	whole := len(merged.Withheld()) == 0
	s.become(merged, standing.Listed(!behind && whole))
	if !behind {
		s.failure = nil
	}
	return merged, behind
}

// Run follows etcd and writes back what it lacks, until ctx is done.
func (s *Set) Run(ctx context.Context) {
	batches := s.cfg.Store.Watch(ctx, s.cfg.Prefix)
	etcd := s.cfg.parse(nil)
	var due <-chan time.Time
	for listed, lost := false, false; ; {
		select {
		case b, open := <-batches:
			if !open {
				return
			}
			for _, e := range b.Events {
				if e.Kind == kvstore.EventDelete {
					e.Revision = 0
				}
				etcd.update(e.Key, e.Value, e.Revision)
			}
			listed = listed || b.Listed
			if !listed {
				continue
			}

			due = nil
			if merged, behind := s.absorb(etcd); behind {
				due = time.After(s.delay(merged))
				lost = etcd.copy(merged).Version() < merged.Version()
			}

		case <-due:
			due = nil
			if err := s.WriteBack(ctx); err != nil {
				s.noteFailure(err)
				due = time.After(retryDelay)
			} else if lost {
				s.cfg.Log.Warn("etcd had lost decisions; restored them", "prefix", s.cfg.Prefix)
			}
		}
	}
}

func (s *Set) noteFailure(err error) {
	s.cfg.Log.Debug("failed to write decisions back to etcd; will retry", "prefix", s.cfg.Prefix, "error", err)
	if !errors.Is(err, kvstore.ErrUnavailable) { // That is reported anyway.
		s.mu.Lock()
		defer s.mu.Unlock()
		s.failure = err
	}
}

// Failure returns why etcd rejects the write-back, or nil.
func (s *Set) Failure() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failure
}

func (s *Set) delay(c Copy) time.Duration {
	delay := writeBackDelay + rand.N(writeBackDelay)
	if s.cfg.WriteBackDelay != nil {
		delay += s.cfg.WriteBackDelay(c)
	}
	return delay
}

func (s *Set) list(ctx context.Context) (*stored, error) {
	entries, err := s.cfg.Store.List(ctx, s.cfg.Prefix)
	return s.cfg.parse(entries), err
}

// Read returns etcd's copy merged with this process's, because the watch may lag.
func (s *Set) Read(ctx context.Context) (Copy, error) {
	etcd, err := s.list(ctx)
	if err != nil {
		return Copy{}, err
	}
	merged, _ := s.absorb(etcd)
	return merged, nil
}

// WriteBack returns once etcd has all of this process's copy.
func (s *Set) WriteBack(ctx context.Context) error { return s.Change(ctx, nil) }

// Change decides the values of some keys, where nil deletes one. A value that is the same
// as before is a decision too, since another copy may have a different one. If Change
// fails, some of many keys may have changed.
func (s *Set) Change(ctx context.Context, values map[string][]byte) error {
	var decided Copy
	for {
		etcd, err := s.list(ctx)
		if err != nil {
			return err
		}
		want, _ := s.absorb(etcd)

		// A retry keeps its version, and so its progress, unless another write has overridden it.
		if decided.Entries == nil || !want.Merge(decided).has(values) {
			decided = s.decide(values, want)
		}
		want = want.Merge(decided)

		done, err := s.write(ctx, etcd, want)
		if err != nil && !errors.Is(err, kvstore.ErrConflict) {
			return err
		}
		if done {
			s.acknowledge(want)
			return nil
		}
	}
}

// decide dates values after all that is known, even if a clock was ahead.
func (s *Set) decide(values map[string][]byte, known Copy) Copy {
	c := Copy{Entries: map[string]Entry{}}
	version := max(s.cfg.Now().UnixMicro(), after(known.Version()))
	for key, value := range values {
		if s.cfg.VersionOf != nil {
			version = s.cfg.VersionOf(value)
		}
		c.Entries[key] = Entry{Value: value, Version: version, Deleted: value == nil}
	}
	return c
}

// acknowledge gives this process a copy of a change before its command returns.
func (s *Set) acknowledge(written Copy) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.state.IsListed() {
		s.become(s.known.Merge(written), s.state)
	}
}

// write sends the differences. The mark goes only into a transaction that has all of them,
// so after more than one, done is false and the caller must list again.
func (s *Set) write(ctx context.Context, etcd *stored, want Copy) (done bool, err error) {
	parts := etcd.differences(want)
	if len(parts) == 0 && etcd.hasMark(want) {
		return true, nil
	}

	if whole := pack(append(slices.Clip(parts), etcd.finish(want))); len(whole) == 1 {
		err := s.cfg.Store.Txn(ctx, whole[0].conditions, whole[0].ops)
		return err == nil, err
	}

	// The summary may hide what the values would show.
	if s.cfg.Summarize != nil {
		parts = slices.Insert(parts, 0, write{ops: []kvstore.Op{s.cfg.Summarize(want)}})
	}
	for _, txn := range pack(parts) {
		if err := s.cfg.Store.Txn(ctx, txn.conditions, txn.ops); err != nil {
			return false, err
		}
	}
	return false, nil
}

// pack joins writes into as few transactions as etcd accepts.
func pack(parts []write) (txns []write) {
	var size int
	for _, part := range parts {
		size += part.size()
		last := len(txns) - 1
		if last < 0 || size > batch.MaxBytes || len(txns[last].ops)+len(part.ops) > batch.MaxOps ||
			len(txns[last].conditions)+len(part.conditions) > batch.MaxOps {
			txns = append(txns, write{})
			size = part.size()
		}
		txns[len(txns)-1].add(part)
	}
	return txns
}
