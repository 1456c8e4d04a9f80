package flow

import (
	"cmp"
	"context"
	"slices"
	"time"
)

// Places where records are lost, for [Lost].
const (
	InKernel = "kernel"
	InProxy  = "proxy"
	InReader = "reader"
)

// collectionDelay is how long after its Time a record may still be added.
const collectionDelay = time.Second

// Observe implements [Observer].
func (s *Store) Observe(ctx context.Context, q Query, yield func(Item) error) error {
	return s.ObserveView(ctx, q, nil, yield)
}

// ObserveView is Observe for a restricted reader. view returns the record, a
// redacted copy, or nil to hide it. It is applied before the query, so filters
// cannot probe what is hidden. It may be called twice for a record.
func (s *Store) ObserveView(ctx context.Context, q Query, view func(*Record) *Record, yield func(Item) error) error {
	matcher, err := q.Compile()
	if err != nil {
		return err
	}
	r := &reader{store: s, matcher: matcher, view: view, yield: yield}
	s.mu.Lock()
	oldest := s.oldest()
	losses := slices.Clone(s.losses)
	r.cursor = s.next
	r.kernel = s.lost[InKernel]
	r.proxy = s.lost[InProxy]
	s.mu.Unlock()
	if !q.Follow || q.Last > 0 || !q.Since.IsZero() {
		if err := r.replay(ctx, q, oldest, losses); err != nil {
			return err
		}
	}
	if !q.Follow {
		return nil
	}
	return r.follow(ctx, q.Until)
}

// reader is one call of Observe.
type reader struct {
	store   *Store
	matcher *Matcher
	view    func(*Record) *Record
	yield   func(Item) error
	// cursor is the next sequence number to follow.
	cursor uint64
	// kernel and proxy are the store's loss counters as last reported.
	kernel, proxy uint64
}

// selected returns the record as the reader sees it, or nil.
func (r *reader) selected(record *Record) *Record {
	if record != nil && r.view != nil {
		record = r.view(record)
	}
	if record == nil || !r.matcher.Match(record) {
		return nil
	}
	return record
}

// at returns a record, or nil if it was overwritten.
func (s *Store) at(sequence uint64) *Record {
	s.mu.Lock()
	defer s.mu.Unlock()
	if sequence < s.oldest() {
		return s.failures.at(sequence)
	}
	return s.ring[sequence%uint64(len(s.ring))]
}

// position refers to a record without keeping it in memory.
type position struct {
	time     int64
	sequence uint64
}

// find returns the buffered records that q selects. It sorts them because the
// kernel's and the proxies' records are added in separate batches.
func (r *reader) find(ctx context.Context, q Query, oldest uint64) (found []position) {
	add := func(sequence uint64) {
		if record := r.selected(r.store.at(sequence)); record != nil {
			found = append(found, position{record.Time.UnixNano(), sequence})
		}
	}
	for sequence := oldest; sequence < r.cursor && ctx.Err() == nil; sequence++ {
		add(sequence)
	}
	for _, sequence := range r.store.failuresBefore(oldest) {
		add(sequence)
	}
	slices.SortFunc(found, func(a, b position) int {
		return cmp.Or(cmp.Compare(a.time, b.time), cmp.Compare(a.sequence, b.sequence))
	})
	switch n := uint64(len(found)); {
	case q.First > 0:
		return found[:min(q.First, n)]
	case q.Last > 0:
		return found[n-min(q.Last, n):]
	}
	return found
}

// replay yields buffered records, after the losses during their time.
func (r *reader) replay(ctx context.Context, q Query, oldest uint64, losses []loss) error {
	found := r.find(ctx, q, oldest)
	if err := r.pastLosses(q, found, oldest, losses); err != nil {
		return err
	}
	var missed uint64
	for _, p := range found {
		if err := ctx.Err(); err != nil {
			return err
		}
		record := r.selected(r.store.at(p.sequence))
		if record == nil {
			missed++
			continue
		}
		if err := r.report(InReader, missed); err != nil {
			return err
		}
		missed = 0
		if err := r.yield(Item{Record: record}); err != nil {
			return err
		}
	}
	return cmp.Or(r.report(InReader, missed), ctx.Err())
}

// pastLosses reports the losses in the time that the result covers. A lost record
// might have matched, so the first match limits that time only for a full Last.
func (r *reader) pastLosses(q Query, found []position, oldest uint64, losses []loss) error {
	var from time.Time
	if first := r.store.at(oldest); oldest > 1 && first != nil && q.Since.IsZero() && !q.OnlyFailures() {
		from = first.Time
	}
	if len(found) > 0 && uint64(len(found)) == q.Last {
		from = time.Unix(0, found[0].time)
	}
	counts := map[string]uint64{}
	for _, l := range losses {
		if !l.time.Before(from) && r.matcher.covers(l.time) {
			counts[l.Where] += l.Count
		}
	}
	if err := r.report(InKernel, counts[InKernel]); err != nil {
		return err
	}
	return r.report(InProxy, counts[InProxy])
}

func (r *reader) report(where string, count uint64) error {
	if count == 0 {
		return nil
	}
	if where == InReader {
		r.store.mu.Lock()
		r.store.lost[InReader] += count
		r.store.mu.Unlock()
	}
	return r.yield(Item{Lost: &Lost{Node: r.store.cfg.Node, Count: count, Where: where}})
}

// follow yields new records until ctx ends, or until is past.
func (r *reader) follow(ctx context.Context, until time.Time) error {
	var end <-chan time.Time
	if !until.IsZero() {
		end = time.After(time.Until(until.Add(collectionDelay)))
	}
	batch := make([]*Record, 0, 128)
	for {
		changed, err := r.advance(batch)
		if err != nil {
			return err
		}
		select {
		case <-changed:
		case <-end:
			return r.catchUp(batch)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// catchUp yields the records that a slow reader has not got yet.
func (r *reader) catchUp(batch []*Record) (err error) {
	r.store.mu.Lock()
	next := r.store.next
	r.store.mu.Unlock()
	for r.cursor < next && err == nil {
		_, err = r.advance(batch)
	}
	return err
}

var alreadyChanged = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

// advance yields one batch. The channel is closed when there is more.
func (r *reader) advance(batch []*Record) (<-chan struct{}, error) {
	s := r.store
	s.mu.Lock()
	missed := max(s.oldest(), r.cursor) - r.cursor
	for r.cursor += missed; r.cursor < s.next && len(batch) < cap(batch); r.cursor++ {
		batch = append(batch, s.ring[r.cursor%uint64(len(s.ring))])
	}
	kernel := s.lost[InKernel] - r.kernel
	proxy := s.lost[InProxy] - r.proxy
	changed := alreadyChanged
	if r.cursor == s.next {
		if s.changed == nil {
			s.changed = make(chan struct{})
		}
		changed = s.changed
	}
	s.mu.Unlock()

	r.kernel += kernel
	r.proxy += proxy
	for _, l := range []Lost{{Where: InReader, Count: missed}, {Where: InKernel, Count: kernel}, {Where: InProxy, Count: proxy}} {
		if err := r.report(l.Where, l.Count); err != nil {
			return nil, err
		}
	}
	for _, record := range batch {
		record = r.selected(record)
		if record == nil {
			continue
		}
		if err := r.yield(Item{Record: record}); err != nil {
			return nil, err
		}
	}
	return changed, nil
}
