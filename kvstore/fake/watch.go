package fake

import (
	"context"
	"slices"
	"sort"
	"strings"

	"causeway/kvstore"
	"causeway/kvstore/quota"
)

// Watch implements Store.
func (m *Memory) Watch(ctx context.Context, prefix string) <-chan kvstore.Batch {
	out := make(chan kvstore.Batch)
	m.store.mu.Lock()
	defer m.store.mu.Unlock()
	if m.closed {
		close(out)
		return out
	}
	m.wg.Go(func() {
		defer close(out)
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(m.ctx, cancel)()
		w := &memoryWatch{Memory: m, prefix: prefix, keys: quota.NewTracker(m.quota), generation: -1}
		defer w.forget()
		w.run(ctx, out)
	})
	return out
}

type memoryWatch struct {
	*Memory
	prefix     string
	keys       *quota.Tracker
	generation int // of the store that was listed, -1 before
	revision   int64
}

func (w *memoryWatch) run(ctx context.Context, out chan<- kvstore.Batch) {
	for ctx.Err() == nil {
		batch, ready, changed := w.next()
		if !ready {
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}
		select {
		case out <- batch:
		case <-ctx.Done():
		}
	}
}

// next returns the next batch or, if none is ready, a channel that is closed
// when one may be.
func (w *memoryWatch) next() (b kvstore.Batch, ready bool, changed <-chan struct{}) {
	s := w.store
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case w.disconnected:
		return kvstore.Batch{}, false, s.changed
	case w.generation != s.generation || w.revision < s.compacted:
		b = w.list()
		return b, true, nil
	}
	from := sort.Search(len(s.history), func(i int) bool { return s.history[i].Revision > w.revision })
	b.Revision = s.revision
	w.revision = s.revision
	for _, ev := range s.history[from:] {
		if !strings.HasPrefix(ev.Key, w.prefix) {
			continue
		}
		if ev, needed := w.keys.Apply(ev.Event, ev.created); needed {
			ev.Value = slices.Clone(ev.Value)
			b.Events = append(b.Events, ev)
		}
	}
	w.excess[w] = w.keys.Excess
	if len(b.Events) == 0 && w.keys.WantsListing() {
		b = w.list()
	}
	return b, len(b.Events) > 0, s.changed
}

func (w *memoryWatch) list() kvstore.Batch {
	s := w.store
	sameStore := w.generation == -1 || w.generation == s.generation
	w.generation = s.generation
	w.revision = s.revision
	b := kvstore.Batch{Events: w.keys.Replace(s.list(w.prefix), s.revision, sameStore), Listed: true, Revision: s.revision}
	w.excess[w] = w.keys.Excess
	return b
}

func (w *memoryWatch) forget() {
	w.store.mu.Lock()
	defer w.store.mu.Unlock()
	delete(w.excess, w)
}
