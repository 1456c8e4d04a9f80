package flows

import (
	"cmp"
	"net/netip"
	"slices"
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
	// afterMove bounds the time from a move to the next backend's flow, whose start is
	// by a coarse clock.
	afterMove = 50 * time.Millisecond
	// afterDrop covers a SYN's first retransmissions, which are at most 8 s apart.
	afterDrop = 10 * time.Second
	// firstEphemeralPort is Linux's default. A moved SYN gets a source port below it.
	firstEphemeralPort = 32768
	// maxMoves bounds one client's moves whose next flow is awaited.
	maxMoves = 64
)

// attempts lets a client's TCP connection count once, although the datapath reports
// each backend that its SYN tries and each packet that is dropped. It follows only the
// connections that have had such an event.
type attempts struct {
	// byFlow has each flow of those connections. A moved SYN has a new source port.
	byFlow cache[attemptKey, *attempt]
	// byClient has what a client's next flow to a Service may continue. Its keys have
	// no source port.
	byClient cache[attemptKey, unfinished]
	// refused waits for moveWait, oldest first.
	refused []waiting
}

type attemptKey struct{ client, dialed netip.AddrPort }

func (k attemptKey) anyPort() attemptKey {
	return attemptKey{netip.AddrPortFrom(k.client.Addr(), 0), k.dialed}
}

type unfinished struct {
	moved []waiting
	// denied is the latest whose SYN the client's node has denied. Such a SYN moves
	// without an event.
	denied *attempt
}

type waiting struct {
	*attempt
	since time.Time
}

type attempt struct {
	// until is the latest start of a flow that belongs to it, and not to the next
	// connection from the same port.
	until time.Time
	// refusal is held back until it is known whether the SYN moves.
	refusal *flow.Record
	// left are the flows that have moved since it was first followed.
	left []upstreamKey
	// counted is the flow whose record has counted the connection, or zero.
	counted upstreamKey
	failed  bool
}

func flowOf(r *flow.Record) upstreamKey { return upstreamKey{r.Source.Port, backendOf(r)} }

// add appends a datapath's record to batch, or delays it.
func (as *attempts) add(batch []*flow.Record, r *flow.Record, e *datapath.FlowEvent, now time.Time) []*flow.Record {
	if r.Protocol != "TCP" || e.Ingress || r.Source.Port == 0 || (r.Service != nil && r.Service.Upstream) {
		return append(batch, r)
	}

	key := attemptKey{e.Source, cmp.Or(e.Service, e.Destination)}
	a := as.find(key, e)
	failure := r.Failure()
	dropped := r.Verdict == flow.Dropped && failure != ""
	mayMove := failure == outcome.FailureRefused && r.Service != nil && !r.EndsAtProxy()
	if a == nil && !r.Moved && !dropped && !mayMove {
		return append(batch, r)
	}

	if a == nil {
		a = &attempt{until: r.Time}
		if r.Overdue { // The datapath has reported it as unanswered.
			a.counted = flowOf(r)
			a.failed = true
		}
		as.byFlow.put(key, a)
	}
	switch {
	case dropped:
		as.noteDrop(key, a, r)
	case r.Moved && r.Event == flow.Updated && !slices.Contains(a.left, flowOf(r)):
		batch = as.noteMove(batch, key, a, r)
	case mayMove && a.refusal == nil:
		a.refusal = r
		as.refused = append(as.refused, waiting{a, now})
		return batch
	}
	a.judge(r)
	return append(batch, r)
}

// find returns the attempt that an event belongs to, or nil.
//
// Nothing in a moved SYN's flow names its predecessor, but it is the client's next one to
// the Service. If another connection gets in between, the two swap, and the sums hold.
func (as *attempts) find(key attemptKey, e *datapath.FlowEvent) *attempt {
	if a, _ := as.byFlow.get(key); a != nil && !e.Began.After(a.until) {
		return a
	}
	if e.Kind != datapath.FlowOpened && e.Kind != datapath.FlowVerdict {
		return nil
	}
	u, ok := as.byClient.get(key.anyPort())
	if !ok {
		return nil
	}

	var a *attempt
	u.moved = recentMoves(u.moved, e.Time)
	switch {
	case len(u.moved) > 0:
		a = u.moved[0].attempt
		u.moved = u.moved[1:]
	case u.denied != nil && !e.Time.After(u.denied.until) && key.client.Port() < firstEphemeralPort:
		a = u.denied
	}
	as.byClient.put(key.anyPort(), u)
	if a != nil {
		as.byFlow.put(key, a)
	}
	return a
}

func recentMoves(moved []waiting, now time.Time) []waiting {
	return slices.DeleteFunc(moved, func(w waiting) bool { return now.Sub(w.since) > afterMove })
}

func (as *attempts) noteDrop(key attemptKey, a *attempt, r *flow.Record) {
	a.until = r.Time.Add(afterDrop)
	if r.Kind != flow.KindPolicy || r.Service == nil {
		return
	}
	u, _ := as.byClient.get(key.anyPort())
	u.denied = a
	as.byClient.put(key.anyPort(), u)
}

// noteMove appends the refusal that has caused the move, if there is one.
func (as *attempts) noteMove(batch []*flow.Record, key attemptKey, a *attempt, r *flow.Record) []*flow.Record {
	a.until = wait.Latest(a.until, r.Time.Add(afterMove))
	if len(a.left) < maxMoves {
		a.left = append(a.left, flowOf(r))
	}
	u, _ := as.byClient.get(key.anyPort())
	u.moved = recentMoves(u.moved, r.Time)
	if len(u.moved) < maxMoves {
		u.moved = append(u.moved, waiting{a, r.Time})
	}
	as.byClient.put(key.anyPort(), u)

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
	if a.counted != (upstreamKey{}) && (a.failed || a.counted != flowOf(r)) {
		r.Repeat = true
		return
	}

	// The datapath has marked the flow when the SYN left it, and now the backend answers.
	if r.Event == flow.Established && slices.Contains(a.left, flowOf(r)) {
		r.Overdue = false
	}
	if c := r.Count(); c.Connection || c.Failure != "" {
		a.counted = flowOf(r)
		a.failed = c.Failure != ""
	}
}

// release appends the refusals that were final, and the oldest if too many wait.
func (as *attempts) release(batch []*flow.Record, now time.Time) []*flow.Record {
	for len(as.refused) > 0 && (now.Sub(as.refused[0].since) >= moveWait || len(as.refused) > maxWaiting) {
		a := as.refused[0].attempt
		as.refused[0] = waiting{}
		as.refused = as.refused[1:]
		if a.refusal != nil {
			a.judge(a.refusal)
			batch = append(batch, a.refusal)
			a.refusal = nil
		}
	}
	return batch
}
