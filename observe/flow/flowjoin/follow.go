package flowjoin

import (
	"context"
	"slices"
	"sync"
	"time"

	"causeway/observe/flow"
)

const (
	// batchInterval limits how often a followed query looks up other ends.
	batchInterval = 400 * time.Millisecond
	// maxWaiting bounds the records that wait for their other end. Beyond it the
	// stream is not read, and the nodes report what is lost.
	maxWaiting = 50_000
	// maxShown bounds the connections that are remembered as yielded.
	maxShown = 100_000
)

// follower holds records back until those of the other end are collected.
type follower struct {
	*reader
	waiting []arrival
	// shown and older are two generations of yielded connections.
	shown, older map[key]shown
	// replayed are the requests and DNS queries that the history has yielded.
	replayed map[recordID]bool
}

type arrival struct {
	record *flow.Record
	at     time.Time
}

type shown struct {
	state  flow.State
	ended  bool
	latest time.Time
}

func (r *reader) follow(ctx context.Context) error {
	var reading sync.WaitGroup
	defer reading.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// The stream starts before the history is read, so that there is no gap.
	live := r.wire
	items := make(chan flow.Item, 256)
	live.Last = 0
	live.Since = time.Time{}
	started := make(chan struct{})
	start := sync.OnceFunc(func() { close(started) })
	var failure error
	reading.Go(func() {
		defer close(items)
		defer start()
		failure = r.observer.Observe(ctx, live, func(item flow.Item) error {
			start()
			select {
			case items <- item:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
	})
	f := &follower{reader: r, shown: map[key]shown{}, replayed: map[recordID]bool{}}
	if err := f.replay(ctx, started); err != nil {
		return err
	}
	if err := f.run(ctx, items); err != nil {
		return err
	}
	return failure
}

// replay yields the history. It first waits for the stream to start, and for the
// records from before then to be collected, because the stream omits those.
func (f *follower) replay(ctx context.Context, started <-chan struct{}) error {
	if f.wire.Last == 0 && f.wire.Since.IsZero() {
		return nil
	}
	select {
	case <-started:
	case <-time.After(settleTime): // The observer sends no node states.
	}
	select {
	case <-time.After(batchInterval):
	case <-ctx.Done():
		return ctx.Err()
	}
	found, notices, err := f.history(ctx)
	if err != nil {
		return err
	}
	for _, item := range found {
		if c := item.Connection; c != nil {
			f.note(c, nil)
		} else {
			f.replayed[idOf(item.Record)] = true
		}
	}
	// The stream reports the nodes.
	return f.yieldAll(append(slices.DeleteFunc(notices, func(n Item) bool { return n.Lost == nil }), found...))
}

// run returns nil when items is closed and its last records are yielded.
func (f *follower) run(ctx context.Context, items <-chan flow.Item) error {
	// Unlike a ticker, a timer leaves time to read after a slow batch.
	batch := time.NewTimer(batchInterval)
	defer batch.Stop()
	for items != nil || len(f.waiting) > 0 {
		source := items
		if len(f.waiting) >= maxWaiting {
			source = nil
		}
		var err error
		select {
		case item, open := <-source:
			switch r := item.Record; {
			case !open:
				items = nil
			case r == nil:
				err = f.yield(Item{Item: item})
			case !f.replayed[idOf(r)] && !r.Time.Before(f.wire.Since):
				f.waiting = append(f.waiting, arrival{r, time.Now()})
			}
		case <-batch.C:
			err = f.flush(ctx, f.due(time.Now()))
			batch.Reset(batchInterval)
		case <-ctx.Done():
			err = ctx.Err()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// due removes the records that have waited, and the later ones of their connections.
func (f *follower) due(now time.Time) (records []*flow.Record) {
	keys := map[key]bool{}
	f.waiting = slices.DeleteFunc(f.waiting, func(a arrival) bool {
		k := keyOf(a.record)
		if now.Sub(a.at) < settleTime && !(joinable(a.record) && keys[k]) {
			return false
		}
		keys[k] = keys[k] || joinable(a.record)
		records = append(records, a.record)
		return true
	})
	return records
}

func (f *follower) flush(ctx context.Context, records []*flow.Record) error {
	denials, err := f.lookUpDenials(ctx, records)
	if err != nil {
		return err
	}
	groups, found := f.group(records, denials)
	var incomplete []*group
	for _, g := range groups {
		g.join(nil, nil)
		if f.needsAll || slices.ContainsFunc(g.connections, lacksAnEnd) {
			incomplete = append(incomplete, g)
		}
	}
	if err := f.lookUp(ctx, incomplete); err != nil {
		return err
	}
	// A joined denial has another ID than the record that has brought it here.
	found = slices.DeleteFunc(found, func(item Item) bool { return f.replayed[idOf(item.Record)] })
	for _, g := range groups {
		for _, c := range f.selected(g) {
			if f.note(c, g.matched) {
				found = append(found, Item{Connection: c})
			}
		}
	}
	sortByTime(found)
	return f.yieldAll(found)
}

// lacksAnEnd reports whether looking up more records could tell more.
func lacksAnEnd(c *Connection) bool {
	external := c.Destination.Who == nil || c.Destination.Node == ""
	return c.State != flow.StateAnswered || (c.Ingress == nil && !external)
}

// note remembers a connection, and reports whether there is news about it.
func (f *follower) note(c *Connection, matched []*flow.Record) bool {
	k := keyOf(c.Outcome())
	before, known := f.shown[k]
	if !known {
		before, known = f.older[k]
	}
	if known && c.Latest().Before(before.latest) && before.ended {
		return false // late records of a connection that was yielded
	}
	if len(f.shown) >= maxShown/2 {
		f.shown, f.older = map[key]shown{}, f.shown
	}
	reopened := slices.ContainsFunc(matched, func(r *flow.Record) bool {
		return r.Event == flow.Opened && r.Time.After(before.latest) && c.spans(r.Time)
	})
	c.Update = known && !(reopened && before.ended)
	f.shown[k] = shown{c.State, c.Ended() || (c.Update && before.ended), c.Latest()}
	return !c.Update || c.State != before.state || (c.Ended() && !before.ended) || (c.Drop != nil && c.Drop.Time.After(before.latest))
}
