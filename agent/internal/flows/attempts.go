package flows

import (
	"cmp"
	"iter"
	"net/netip"
	"time"

	"causeway/datapath"
	"causeway/internal/wait"
	"causeway/lb/outcome"
	"causeway/observe/flow"
)

const (
	// moveWait is how long a refusal waits for the event that its SYN has moved. The
	// kernel sends the two together, but the reader may get them in separate batches.
	moveWait = 200 * time.Millisecond
	// answerWait is how long a SYN may keep moving until it counts as unanswered.
	answerWait = 5 * time.Second
	// afterMove covers the coarse clock by which the next backend's flow begins.
	afterMove = 50 * time.Millisecond
	// afterDrop covers a SYN's first retransmissions, which are at most 8 s apart.
	afterDrop = 10 * time.Second
)

// attempts lets a client's TCP connection count once, although the datapath reports
// each backend that its SYN tries and each packet that is dropped. It follows only the
// connections that have had such an event.
type attempts struct {
	known cache[attemptKey, *attempt]
	// refused and moving wait for moveWait and answerWait, oldest first.
	refused, moving []waiting
}

type attemptKey struct{ client, dialed netip.AddrPort }

type waiting struct {
	*attempt
	since time.Time
}

type attempt struct {
	// until is the latest start of a flow that belongs to it, and not to the next
	// connection from the same port.
	until time.Time
	// refusal is held back, and moved is the record of the latest move.
	refusal, moved *flow.Record
	// counted is the backend whose record has counted the connection, or invalid.
	counted netip.AddrPort
	failed  bool
}

// add appends a datapath's record to batch, or delays it.
func (as *attempts) add(batch []*flow.Record, r *flow.Record, e *datapath.FlowEvent, now time.Time) []*flow.Record {
	if r.Protocol != "TCP" || e.Ingress || r.Source.Port == 0 || (r.Service != nil && r.Service.Upstream) {
		return append(batch, r)
	}

	key := attemptKey{e.Source, cmp.Or(e.Service, e.Destination)}
	a, _ := as.known.get(key)
	if a != nil && e.Began.After(a.until) {
		a = nil
	}
	failure := r.Failure()
	dropped := r.Verdict == flow.Dropped && failure != ""
	mayMove := failure == outcome.FailureRefused && r.Service != nil && !r.EndsAtProxy()
	if a == nil && !r.Moved && !dropped && !mayMove {
		return append(batch, r)
	}

	if a == nil {
		a = &attempt{until: r.Time}
		if r.Overdue { // The datapath has reported it as unanswered.
			a.counted = backendOf(r)
			a.failed = true
		}
		as.known.put(key, a)
	}
	switch {
	case dropped:
		a.until = r.Time.Add(afterDrop)
	case r.Moved && r.Event == flow.Updated && !(a.counted.IsValid() && !a.failed):
		batch = as.noteMove(batch, a, r, now)
	case mayMove && a.refusal == nil:
		a.refusal = r
		as.refused = append(as.refused, waiting{a, now})
		return batch
	}
	a.judge(r)
	return append(batch, r)
}

// noteMove appends the refusal that has caused a move, if there is one.
func (as *attempts) noteMove(batch []*flow.Record, a *attempt, r *flow.Record, now time.Time) []*flow.Record {
	if a.moved == nil {
		as.moving = append(as.moving, waiting{a, now})
	}
	a.moved = r
	a.until = wait.Latest(a.until, r.Time.Add(afterMove))

	if a.refusal == nil {
		return batch
	}
	a.refusal.Moved = true
	batch = append(batch, a.refusal)
	a.refusal = nil
	return batch
}

// judge lets the first outcome count, and marks the records that would count again.
func (a *attempt) judge(r *flow.Record) {
	if a.counted.IsValid() && (a.failed || a.counted != backendOf(r)) {
		r.Repeat = true
		r.Moved = r.Moved || (!a.failed && r.Kind == flow.KindConnection) // Another backend has accepted it.
		return
	}

	// The datapath has marked the flow when the SYN left it, and now the backend answers.
	if a.moved != nil && r.Event == flow.Established {
		r.Overdue = false
	}
	if c := r.Count(); c.Connection || c.Failure != "" {
		a.counted = backendOf(r)
		a.failed = c.Failure != ""
	}
}

// release appends the refusals that were final, and a record for each SYN that is
// still going from one silent backend to the next. The datapath reports none, since
// each of its flows has moved.
func (as *attempts) release(batch []*flow.Record, now time.Time) []*flow.Record {
	for a := range due(&as.refused, now.Add(-moveWait)) {
		if a.refusal != nil {
			a.judge(a.refusal)
			batch = append(batch, a.refusal)
			a.refusal = nil
		}
	}

	for a := range due(&as.moving, now.Add(-answerWait)) {
		if a.counted.IsValid() || a.refusal != nil {
			continue
		}
		r := *a.moved
		r.Time = now
		r.Added = flow.Counts{}
		r.ReplyFlags = 0
		r.Moved = false
		r.Overdue = false
		a.judge(&r)
		batch = append(batch, &r)
	}
	return batch
}

// due removes and yields the attempts that have waited since some time, and the oldest
// beyond the size of a cache.
func due(queue *[]waiting, since time.Time) iter.Seq[*attempt] {
	return func(yield func(*attempt) bool) {
		for len(*queue) > 0 && (!(*queue)[0].since.After(since) || len(*queue) > 2*cacheSize) {
			a := (*queue)[0].attempt
			(*queue)[0] = waiting{}
			*queue = (*queue)[1:]
			if !yield(a) {
				return
			}
		}
	}
}
