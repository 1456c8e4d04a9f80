package flow

import (
	"context"
	"slices"
	"sync"
	"time"
)

// Stream is the response of one node or cluster to a query.
type Stream struct {
	// Node is CLUSTER/NODE or CLUSTER/. It is reported if Run fails.
	Node string
	// Run yields the items, oldest first. It must return when ctx ends or yield
	// fails, and give up on a node that does not respond.
	Run func(ctx context.Context, yield func(Item) error) error
}

const (
	// mergeDelay is how long a followed record waits for earlier ones.
	mergeDelay = 300 * time.Millisecond
	// historyDelay is how long a followed query waits for buffered records.
	historyDelay = time.Second
	// maxPending bounds the followed records that wait.
	maxPending = 2048
	// maxLast bounds the records held back for Last. A larger Last applies to
	// each stream.
	maxLast = 10_000
)

// Merge yields the streams' records in time order, and applies q's First and
// Last to the whole. A stream that fails is reported in an Item's Nodes.
//
// With q.Follow the order is best effort, streams received from joining are
// added, and Merge continues until ctx ends or q.Until is past. joining may be
// nil. All streams have returned when Merge does.
func Merge(ctx context.Context, q Query, streams []Stream, joining <-chan Stream, yield func(Item) error) error {
	m := &merger{yield: yield}
	defer m.running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if q.Last <= maxLast {
		m.last = int(q.Last)
	}
	if q.Follow {
		return m.follow(ctx, q, streams, joining)
	}
	return m.replay(ctx, q, streams)
}

type merger struct {
	yield   func(Item) error
	running sync.WaitGroup
	last    int // 0: no limit
}

// start runs a stream, and calls done after its last item was sent.
func (m *merger) start(ctx context.Context, s Stream, items chan<- Item, done func()) {
	send := func(item Item) error {
		select {
		case items <- item:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	m.running.Go(func() {
		defer done()
		if err := s.Run(ctx, send); err != nil && ctx.Err() == nil {
			_ = send(Item{Nodes: []NodeState{{Node: s.Node, Error: err.Error()}}}) // fails only after Merge
		}
	})
}

// head is a stream's next record.
type head struct {
	record *Record
	rest   <-chan Item
}

// replay merges finite streams exactly, holding few records of each.
func (m *merger) replay(ctx context.Context, q Query, streams []Stream) (err error) {
	var heads []head
	var all []chan Item
	for _, s := range streams {
		items := make(chan Item, 16)
		all = append(all, items)
		m.start(ctx, s, items, func() { close(items) })
	}
	for _, items := range all {
		if heads, err = m.pull(heads, items); err != nil {
			return err
		}
	}
	var tail []*Record
	for n := uint64(0); len(heads) > 0 && (q.First == 0 || n < q.First); n++ {
		next := heads[0]
		if m.last > 0 {
			tail = append(tail[max(0, len(tail)+1-m.last):], next.record)
		} else if err := m.yield(Item{Record: next.record}); err != nil {
			return err
		}
		if heads, err = m.pull(heads[1:], next.rest); err != nil {
			return err
		}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	return m.yieldAll(tail)
}

// pull inserts a stream's next record into heads, and passes on its notices.
func (m *merger) pull(heads []head, items <-chan Item) ([]head, error) {
	for item := range items {
		if item.Record != nil {
			return insert(heads, head{item.Record, items}, func(h head) *Record { return h.record }), nil
		}
		if err := m.yield(item); err != nil {
			return nil, err
		}
	}
	return heads, nil
}

// insert keeps list sorted by time, and equal times in order of arrival.
func insert[T any](list []T, element T, record func(T) *Record) []T {
	i, _ := slices.BinarySearchFunc(list, record(element).Time, func(e T, t time.Time) int {
		if record(e).Time.After(t) {
			return 1
		}
		return -1
	})
	return slices.Insert(list, i, element)
}

func (m *merger) yieldAll(records []*Record) error {
	for _, r := range records {
		if err := m.yield(Item{Record: r}); err != nil {
			return err
		}
	}
	return nil
}

func (m *merger) follow(ctx context.Context, q Query, streams []Stream, joining <-chan Stream) error {
	items := make(chan Item)
	ended := make(chan struct{})
	active := 0
	start := func(s Stream) {
		active++
		m.start(ctx, s, items, func() {
			select {
			case ended <- struct{}{}:
			case <-ctx.Done():
			}
		})
	}
	w := window{began: time.Now(), last: m.last, history: q.Last > 0 || !q.Since.IsZero()}
	for _, s := range streams {
		start(s)
	}
	tick := time.NewTicker(mergeDelay / 3)
	defer tick.Stop()
	for err := error(nil); ; {
		select {
		case item := <-items:
			if item.Record == nil {
				err = m.yield(item)
			} else {
				err = m.yieldAll(w.add(item.Record, time.Now()))
			}
		case <-tick.C:
			if active == 0 && !q.Until.IsZero() && time.Now().After(q.Until) {
				return m.yieldAll(w.due(time.Now().Add(historyDelay)))
			}
			err = m.yieldAll(w.due(time.Now()))
		case s, open := <-joining:
			if open {
				start(s)
			} else {
				joining = nil
			}
		case <-ended:
			active--
		case <-ctx.Done():
			err = ctx.Err()
		}
		if err != nil {
			return err
		}
	}
}

// window reorders followed records. It releases them by their time of arrival,
// so that a node with a wrong clock delays the others by mergeDelay at most.
type window struct {
	began time.Time
	// history is set while buffered records are awaited. Of those from before
	// began, of which there are old, the latest last are kept.
	history   bool
	last, old int
	pending   []arrival
}

type arrival struct {
	record *Record
	at     time.Time
}

// add returns the record that no longer fits, if any.
func (w *window) add(r *Record, now time.Time) []*Record {
	w.pending = insert(w.pending, arrival{r, now}, func(a arrival) *Record { return a.record })
	if w.history && w.last > 0 && r.Time.Before(w.began) {
		w.old++
		if w.old > w.last {
			w.take(1)
		}
	}
	return w.take(max(0, len(w.pending)-maxPending-w.old))
}

// due returns the records that have waited long enough, and all earlier ones.
func (w *window) due(now time.Time) []*Record {
	if w.history && now.Sub(w.began) < historyDelay {
		return nil
	}
	w.history = false
	n := len(w.pending)
	for n > 0 && now.Sub(w.pending[n-1].at) < mergeDelay {
		n--
	}
	return w.take(n)
}

func (w *window) take(n int) (records []*Record) {
	for _, a := range w.pending[:n] {
		records = append(records, a.record)
	}
	clear(w.pending[:n])
	w.pending = w.pending[n:]
	w.old = max(0, w.old-n)
	return records
}
