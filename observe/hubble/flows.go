package hubble

import (
	"context"
	"errors"
	"time"

	"causeway/observe/flow"
)

const (
	// maxHeld is how many flows a stream holds in memory to find the last N. For
	// a larger N it holds their times, and reads the records again.
	maxHeld = 4096
	// maxLast is the largest N that is counted. A larger one selects all flows.
	maxLast = 1 << 18
	// maxGuess is the largest Last that the observer applies exactly.
	maxGuess = 10_000
)

// errEnough stops an observer when the requested flows were sent.
var errEnough = errors.New("enough flows")

// run sends the flows that the request selects.
func (r *request) run(ctx context.Context, o flow.Observer, out *output) error {
	q := r.query
	if r.last > 0 && q.Follow && q.Since.IsZero() {
		q.Since = time.Unix(0, 0) // replays the buffers, unless a later start is found
	}
	if r.last == 0 || r.last > maxLast {
		return r.stream(ctx, o, q, 0, r.first, out)
	}
	t, err := r.findLast(ctx, o)
	if err != nil {
		return err
	}
	if t.events != nil {
		return t.send(out)
	}
	// One query for old and new records has no gap and no duplicates between them.
	start, skip := t.start()
	if !start.IsZero() {
		q.Since = start
	}
	if q.Follow {
		return r.stream(ctx, o, q, skip, 0, out)
	}
	return r.stream(ctx, o, q, skip, r.last, out)
}

// stream sends the matching flows of q, up to a limit if that is not 0. It
// leaves out the first skip flows whose time is exactly q.Since.
func (r *request) stream(ctx context.Context, o flow.Observer, q flow.Query, skip, limit uint64, out *output) error {
	var sent uint64
	err := o.Observe(ctx, q, func(item flow.Item) error {
		if item.Record == nil {
			return out.notice(item)
		}
		for e := range Events(item.Record) {
			if !r.match(e) {
				continue
			}
			if skip > 0 && e.Record.Time.Equal(q.Since) {
				skip--
				continue
			}
			if err := out.flow(e); err != nil {
				return err
			}
			sent++
			if sent == limit {
				return errEnough
			}
		}
		return nil
	})
	if limit > 0 && sent == limit {
		return nil
	}
	return err
}

// findLast finds the last matching flows that are buffered. The observer counts
// records, of which some have no matching flow. So it asks for a few more than
// it needs, and for all if those were too few.
func (r *request) findLast(ctx context.Context, o flow.Observer) (*tail, error) {
	q := r.query
	q.Follow = false
	q.Last = 3*r.last + 32
	if q.Last > maxGuess {
		q.Last = 0
	}
	for {
		t := &tail{size: r.last}
		if !r.query.Follow && r.last <= maxHeld {
			t.events = make([]Event, 0, r.last)
		}
		var records uint64
		var oldest time.Time
		err := o.Observe(ctx, q, func(item flow.Item) error {
			if item.Record == nil {
				t.addNotice(item)
				return nil
			}
			records++
			if records == 1 {
				oldest = item.Record.Time
			}
			for e := range Events(item.Record) {
				if r.match(e) {
					t.add(e)
				}
			}
			return nil
		})
		if start, _ := t.start(); err != nil || q.Last == 0 || records < q.Last || start.After(oldest) {
			return t, err
		}
		q.Last = 0
	}
}

// tail keeps the last flows of a stream that is in time order.
type tail struct {
	size  uint64
	times []int64
	// events has the same flows as times. It is nil if they are read again.
	events []Event
	// ties counts the evicted flows whose time is that of the latest one, evicted.
	evicted int64
	ties    uint64
	notices []flow.Item
}

func (t *tail) add(e Event) {
	if uint64(len(t.times)) == t.size {
		if t.times[0] != t.evicted {
			t.evicted = t.times[0]
			t.ties = 0
		}
		t.times = t.times[1:]
		t.ties++
		if t.events != nil {
			t.events = t.events[1:]
		}
	}
	t.times = append(t.times, e.Record.Time.UnixNano())
	if t.events != nil {
		t.events = append(t.events, e)
	}
}

// addNotice keeps a notice until it is known whether this query is the last.
// There are a few for each node, so the limit is only a safeguard.
func (t *tail) addNotice(item flow.Item) {
	if len(t.notices) < 1<<16 {
		t.notices = append(t.notices, item)
	}
}

// start returns the time of the first flow of a full tail, and how many earlier
// flows have the same time. The time is zero if the tail is not full.
func (t *tail) start() (_ time.Time, ties uint64) {
	if uint64(len(t.times)) < t.size {
		return time.Time{}, 0
	}
	if t.times[0] == t.evicted {
		ties = t.ties
	}
	return time.Unix(0, t.times[0]), ties
}

func (t *tail) send(out *output) error {
	for _, item := range t.notices {
		if err := out.notice(item); err != nil {
			return err
		}
	}
	for _, e := range t.events {
		if err := out.flow(e); err != nil {
			return err
		}
	}
	return nil
}
