package peering

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/connectlock"
	"causeway/clustermesh/peering/internal/mergeplan"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
	"causeway/internal/codec"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/kvstore"
)

// The records of unfinished merges. Any process with the CA key retries them, and
// agents report them.

const (
	mergesPrefix = records.HoldersPrefix + "merges/"
	// mergeKeysKey exists while this cluster switches its mesh's gossip keys.
	mergeKeysKey = mergesPrefix + "keys"
	// mergePairsPrefix has the remaining connections of a merge, by its issuer.
	mergePairsPrefix = mergesPrefix + "pairs/"

	// mergeClaim is how long other processes leave a record to the one that works on
	// it. After that, the locks keep them apart.
	mergeClaim = 30 * time.Second
	// A cluster that is down is polled every minMergeRetry. After other failures the
	// pause is a tenth of the merge's age, within these bounds.
	minMergeRetry, maxMergeRetry = 5 * time.Second, 5 * time.Minute
	// mergeExpiry is when a merge gives up on its remaining connections.
	mergeExpiry = 24 * time.Hour
)

// mergeRecord is the value of a key under mergesPrefix. It has no secrets.
type mergeRecord struct {
	// Peer is the cluster of the other mesh that the connect was with.
	Peer  string    `json:"peer"`
	Since time.Time `json:"since"`
	// Retry is the time of the next attempt, and Problem why the last one failed.
	Retry   time.Time `json:"retry"`
	Problem string    `json:"problem,omitempty"`
	// Retire has the fingerprints of the gossip keys to remove. With Rollback they are
	// the other mesh's, which no node encrypts with.
	Retire   []string         `json:"retire,omitempty"`
	Rollback bool             `json:"rollback,omitempty"`
	Pairs    []mergeplan.Pair `json:"pairs,omitempty"`
}

// pendingMerges is a copy of the records.
type pendingMerges struct {
	mu      sync.Mutex
	records map[string]mergeRecord // by key
}

// apply reports whether the event is about a record.
func (p *pendingMerges) apply(e kvstore.Event) bool {
	if !strings.HasPrefix(e.Key, mergesPrefix) {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.records == nil {
		p.records = map[string]mergeRecord{}
	}
	var r mergeRecord
	if e.Kind == kvstore.EventDelete || codec.Unmarshal(e.Value, &r) != nil {
		delete(p.records, e.Key)
	} else {
		p.records[e.Key] = r
	}
	return true
}

// list returns the keys in order, which puts that of the gossip keys first.
func (p *pendingMerges) list() (keys []string, records map[string]mergeRecord) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Sorted(maps.Keys(p.records)), maps.Clone(p.records)
}

// MergeProblems returns a problem for each unfinished merge that this cluster runs.
func (s *Service) MergeProblems() (all problem.List) {
	keys, pending := s.holders.merges.list()
	for _, key := range keys {
		r := pending[key]
		var rest string
		switch {
		case key != mergeKeysKey:
			rest = "still to be connected: " + formatPairs(r.Pairs)
		case r.Rollback && r.Problem != "":
			rest = "the switch of the gossip keys is being rolled back"
		default:
			rest = "the gossip keys are being switched"
		}
		if r.Problem != "" {
			rest += "; the last attempt failed and is retried: " + r.Problem
		}

		detail := nodelink.Sanitize(fmt.Sprintf("the merge with the mesh of %s is unfinished since %s: %s",
			r.Peer, records.FormatTime(r.Since), rest))
		all = append(all, problem.New(problem.Merge, "%s", detail).
			About(problem.Cluster, nodelink.Sanitize(r.Peer)).Began(r.Since))
	}
	return all
}

// save writes a record that the caller works on.
func (m *merger) save(ctx context.Context, key string, r mergeRecord) error {
	r.Retry = m.Now().Add(mergeClaim).UTC()
	if err := m.Store.Put(ctx, key, records.Encode(r)); err != nil {
		return fmt.Errorf("record the merge in the local etcd: %w", err)
	}
	return nil
}

func (m *merger) load(ctx context.Context, key string) (r mergeRecord, revision int64, found bool, err error) {
	entry, err := m.Store.Get(ctx, key)
	if errors.Is(err, kvstore.ErrNotFound) {
		return r, 0, false, nil
	}
	if err == nil {
		err = codec.Unmarshal(entry.Value, &r)
	}
	if err != nil {
		return r, 0, false, fmt.Errorf("read the record of a merge: %w", err)
	}
	return r, entry.Revision, true, nil
}

// update changes a record, unless it is gone.
func (m *merger) update(ctx context.Context, key string, change func(*mergeRecord)) error {
	for {
		r, revision, found, err := m.load(ctx, key)
		if !found {
			return err
		}
		change(&r)
		if err := m.Store.CompareAndSwap(ctx, key, revision, records.Encode(r)); !errors.Is(err, kvstore.ErrConflict) {
			return err
		}
	}
}

// postpone records a failure, even if ctx is done, and schedules the next attempt.
func (m *merger) postpone(ctx context.Context, key string, why error, pause time.Duration) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
	defer cancel()
	// On failure, the record is retried when its claim expires.
	_ = m.update(ctx, key, func(r *mergeRecord) {
		if !isBusy(why) || r.Problem == "" {
			r.Problem = nodelink.Sanitize(why.Error())
		}
		r.Retry = m.Now().Add(pause).UTC()
	})
}

// run resumes unfinished merges until ctx is done. The jitter lets one agent claim a
// record before the others try.
func (m *merger) run(ctx context.Context) error {
	for wait.Sleep(ctx, time.Second/2+rand.N(time.Second)) {
		keys, records := m.pending.list()
		for _, key := range keys {
			if m.due(records[key]) && m.claim(ctx, key) {
				m.resume(ctx, key, records[key])
			}
		}
	}
	return nil
}

// due also holds if the clock was ahead when the record was written.
func (m *merger) due(r mergeRecord) bool {
	left := r.Retry.Sub(m.Now())
	return left <= 0 || left > 2*maxMergeRetry
}

func (m *merger) claim(ctx context.Context, key string) bool {
	r, revision, found, _ := m.load(ctx, key) // the store logs its outages
	if !found || !m.due(r) {
		return false
	}
	r.Retry = m.Now().Add(mergeClaim).UTC()
	return m.Store.CompareAndSwap(ctx, key, revision, records.Encode(r)) == nil
}

// resume makes one attempt to finish a record.
func (m *merger) resume(ctx context.Context, key string, r mergeRecord) {
	// This survey locks nothing, so a cluster that stays down delays no other connect.
	var all mergeplan.Mesh
	h := newSurveyHold(ctx)
	err := h.within(func() (err error) {
		all, err = m.surveyMesh(h, &rpc.SurveyRequest{})
		return err
	})
	h.release()
	switch {
	case err != nil:
	case key == mergeKeysKey:
		err = m.resumeKeys(ctx, all)
	default:
		err = m.resumePairs(ctx, key, r, all)
	}
	if err == nil || ctx.Err() != nil {
		return
	}
	pause := minMergeRetry
	if !errors.As(err, new(unreachableError)) && !isBusy(err) {
		pause = min(max(m.Now().Sub(r.Since)/10, minMergeRetry), maxMergeRetry)
		m.Log.Warn("failed to finish a merge; will retry", "cluster", r.Peer, "error", err)
	}
	m.postpone(ctx, key, err, pause)
}

func (m *merger) resumePairs(ctx context.Context, key string, r mergeRecord, all mergeplan.Mesh) error {
	if m.Now().Sub(r.Since) > mergeExpiry {
		m.Log.Error("gave up on a merge: connect the remaining clusters with clustermesh connect",
			"cluster", r.Peer, "remaining", formatPairs(r.Pairs), "error", r.Problem)
		return m.Store.Delete(ctx, key)
	}
	if k, found := all[0].Side.Peer(r.Peer); found && k.State == records.Joining && !k.Replaceable {
		return busyError{fmt.Errorf("the connect with cluster %s has not finished", r.Peer)}
	}
	if len(r.Pairs) > 0 &&
		!slices.ContainsFunc(r.Pairs, func(p mergeplan.Pair) bool { return blocks(all, r.Peer, p) == nil }) {
		return blocks(all, r.Peer, r.Pairs[0])
	}
	lock, err := connectlock.Acquire(ctx, &m.Env)
	if err != nil {
		return busyError{err}
	}
	defer lock.Release(ctx)
	return m.connectPairs(ctx, key, all, lock, progress{func(e Event) {
		if e.Notice {
			m.Log.Info(e.Text, "cluster", e.Peer)
		}
	}, time.Now()})
}
