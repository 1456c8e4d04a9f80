package fanout

import (
	"context"
	"errors"
	"maps"
	"strings"
	"sync"
	"time"

	"causeway/internal/wait"
	"causeway/observe/flow"
)

const (
	// rescanInterval is how soon a followed query notices new and removed sources.
	rescanInterval = 250 * time.Millisecond
	// A source that has failed is tried again after a pause that doubles.
	minRetry = 250 * time.Millisecond
	maxRetry = 2 * time.Second
	// resumeOverlap is how far before its latest record a peer's stream resumes,
	// because its nodes' records arrive out of order.
	resumeOverlap = 5 * time.Second
)

// follow passes a stream for each of a scope's sources to merge, and one for
// each source that appears later. A stream outlasts its source's failures.
func (m *Mesh) follow(
	ctx context.Context, scope flow.Scope, req request,
	merge func(context.Context, []flow.Stream, <-chan flow.Stream) error,
) error {
	var scanning sync.WaitGroup
	defer scanning.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	began := time.Now()
	followers := map[string]*follower{}
	scan := func(late bool) (added []flow.Stream) {
		current := map[string]bool{}
		for _, s := range m.sources(scope) {
			current[s.name] = true
			if followers[s.name] == nil {
				followers[s.name] = &follower{req: req, began: began, resumed: late, removed: make(chan struct{})}
				added = append(added, flow.Stream{Node: s.name, Run: followers[s.name].run})
			}
			followers[s.name].update(s)
		}
		for name, f := range followers {
			if !current[name] {
				close(f.removed)
				delete(followers, name)
			}
		}
		return added
	}
	streams := scan(false)
	joining := make(chan flow.Stream)
	scanning.Go(func() {
		for wait.Sleep(ctx, rescanInterval) {
			for _, s := range scan(true) {
				select {
				case joining <- s:
				case <-ctx.Done():
				}
			}
		}
	})
	return merge(ctx, streams, joining)
}

// follower follows one source, and resumes without duplicates after a failure.
type follower struct {
	req     request
	began   time.Time
	removed chan struct{}
	// resumed is set once the query's Last no longer applies.
	resumed bool
	// latest has the time of each node's latest record.
	latest map[string]time.Time

	mu     sync.Mutex
	source source
}

func (f *follower) update(s source) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.source = s
}

func (f *follower) current() source {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.source
}

func (f *follower) run(caller context.Context, yield func(flow.Item) error) error {
	ctx, cancel := context.WithCancel(caller)
	defer cancel()
	go func() {
		select {
		case <-f.removed:
			cancel()
		case <-ctx.Done():
		}
	}()
	err := f.retry(ctx, yield)
	switch {
	case caller.Err() != nil || ctx.Err() == nil:
		return err
	case strings.HasSuffix(f.current().name, "/"):
		return errors.New("the cluster was disconnected")
	}
	return errors.New("the node was removed from its cluster")
}

func (f *follower) retry(ctx context.Context, yield func(flow.Item) error) error {
	f.latest = map[string]time.Time{}
	reported := false
	pauses := wait.NewBackoff(minRetry, maxRetry)
	for {
		s := f.current()
		responded := false
		err := f.attempt(ctx, s, func(item flow.Item) error {
			responded = true
			return yield(item)
		})
		until := f.req.Query.Until
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case !until.IsZero() && time.Now().After(until):
			return err
		case err == nil:
			err = errors.New("ended the stream early")
		}
		if responded {
			reported = false
			pauses.Reset()
		}
		if !reported {
			reported = true
			if err := yield(flow.Item{Nodes: []flow.NodeState{{Node: s.name, Error: err.Error()}}}); err != nil {
				return err
			}
		}
		f.resumed = true
		if !wait.Sleep(ctx, pauses.NextBackOff()) {
			return ctx.Err()
		}
	}
}

func (f *follower) attempt(ctx context.Context, s source, yield func(flow.Item) error) error {
	req := f.req
	seen := maps.Clone(f.latest)
	if q := &req.Query; f.resumed {
		if q.Last > 0 || q.Since.IsZero() {
			q.Last, q.Since = 0, wait.Latest(q.Since, f.began)
		}
		for _, t := range seen {
			q.Since = wait.Latest(q.Since, t.Add(-resumeOverlap))
		}
		if !q.Until.IsZero() && q.Until.Before(q.Since) {
			q.Since = q.Until
		}
	}
	return s.query(ctx, req, items(func(item flow.Item) error {
		if r := item.Record; r != nil {
			if !r.Time.After(seen[r.Node]) {
				return nil
			}
			// A peer could otherwise grow the map with new names on each attempt.
			if _, known := f.latest[r.Node]; known || len(f.latest) < maxNodes {
				f.latest[r.Node] = wait.Latest(f.latest[r.Node], r.Time)
			}
		}
		return yield(item)
	}))
}

// interleave is like a followed [flow.Merge], but yields items as they arrive.
// It returns when all streams have ended.
func interleave(
	ctx context.Context, streams []flow.Stream, joining <-chan flow.Stream, yield func(flow.Item) error,
) error {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	arrived := make(chan *flow.Item) // nil when a stream has ended
	send := func(item *flow.Item) error {
		select {
		case arrived <- item:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	active := 0
	start := func(s flow.Stream) {
		active++
		running.Go(func() {
			if err := s.Run(ctx, func(item flow.Item) error { return send(&item) }); err != nil && ctx.Err() == nil {
				_ = send(&flow.Item{Nodes: []flow.NodeState{{Node: s.Node, Error: err.Error()}}})
			}
			_ = send(nil) // fails only after the receiver has returned
		})
	}
	for _, s := range streams {
		start(s)
	}
	for active > 0 {
		select {
		case s := <-joining:
			start(s)
		case item := <-arrived:
			if item == nil {
				active--
			} else if err := yield(*item); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
