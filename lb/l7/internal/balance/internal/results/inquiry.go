package results

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// minSilences calls in a row must end in silence before a probe. Unless the silence is
	// suspicious, it must also have lasted for longSilence.
	minSilences = 6
	longSilence = 2 * time.Minute
	// hangProof answers elsewhere show a hang. The probes end for good after maxMisses
	// without one.
	hangProof, maxMisses = 3, 3
	// The proof holds for hangTime. By then, the moved calls have shown what is usual.
	hangTime = 5 * time.Minute
	// The next probe waits for errorPause after an error, for lostPause if there is no
	// result, and for stuckPause if there was no cluster to send it to.
	errorPause, lostPause, stuckPause = 10 * time.Second, 10 * time.Minute, time.Second
)

// inquiry finds out whether the calls that pass for quiet watches in a cluster are hanging.
// A node that has not seen them answered cannot tell, but another cluster can: it answers
// them, or is just as silent. So single calls go there as probes, as late and as rarely as
// possible, because the Service may be healthy.
//
// The zero value is ready, and it is safe for concurrent use.
type inquiry struct {
	// due lets requests bypass mu. It is in Unix nanoseconds, or 0 if no probe is wanted.
	due atomic.Int64

	mu  sync.Mutex
	run silentRun
	// next is the earliest time for a probe.
	next time.Time
	// misses counts the probes without an answer so far, and silent has those that were
	// just as silent.
	misses int
	silent []*Probe
	// hangsAt is the cluster's number of Answers when it was found to hang.
	hangsAt    uint64
	hangsUntil time.Time
}

// silentRun has the calls that have ended in silence since such a call was last answered.
type silentRun struct {
	since time.Time
	calls int
	// answers is the cluster's number of them when the first call began.
	answers uint64
	// unusual means that the first call's path had always been answered, if only a few times.
	unusual bool
	// undated means that no call had a deadline, as is typical of a subscription.
	undated  bool
	answered []*Probe
}

// Silence is a call that its client has left before the headers, without blame.
type Silence struct {
	Began time.Time
	// Answers is the cluster's number of them at Began.
	Answers             uint64
	Unusual, NoDeadline bool
}

// Probe is a call that goes to another cluster to tell a hang from a watch.
type Probe struct {
	// Keys identify its path and the path's families.
	Keys     [4]uint64
	home, to *Cluster
}

// NoteSilence records a silent call.
func (c *Cluster) NoteSilence(s Silence) {
	q := &c.inquiry
	q.mu.Lock()
	defer q.mu.Unlock()

	if q.run.calls == 0 {
		q.run = silentRun{since: s.Began, answers: s.Answers, unusual: s.Unusual, undated: true}
	}
	q.run.calls++
	q.run.undated = q.run.undated && s.NoDeadline
	c.schedule()
}

// NoteEvent records that the cluster has answered a call that is often silent.
func (c *Cluster) NoteEvent() {
	q := &c.inquiry
	q.mu.Lock()
	defer q.mu.Unlock()

	q.run = silentRun{}
	c.schedule()
}

// Hangs reports whether probes have shown a hang, and the cluster has answered nothing since.
func (c *Cluster) Hangs(now time.Time) bool {
	q := &c.inquiry
	q.mu.Lock()
	defer q.mu.Unlock()
	return now.Before(q.hangsUntil) && c.Answers.Load() == q.hangsAt
}

// WantsProbe reports whether StartProbe may return one. It takes no lock.
func (c *Cluster) WantsProbe(now func() time.Time) bool {
	due := c.inquiry.due.Load()
	return due != 0 && now().UnixNano() >= due
}

// Candidate is a call of a kind that has been ending in silence.
type Candidate struct {
	// Keys is as in [Probe], and Silent is the one of them whose calls are silent.
	Keys   [4]uint64
	Silent uint64
	// Session means that the client would lose its state in another cluster.
	Session bool
}

// StartProbe returns a probe if the call goes to the cluster that elsewhere has returned.
// elsewhere is as in [Tracker.Steer].
func (c *Cluster) StartProbe(
	call Candidate, now time.Time, elsewhere func(avoid Set) *Cluster,
) *Probe {
	q := &c.inquiry
	q.mu.Lock()
	defer q.mu.Unlock()
	defer c.schedule()

	if due := c.probeDue(); due.IsZero() || now.Before(due) || (call.Session && !c.isSuspicious()) {
		return nil
	}

	avoid := Set{}.With(c)
	tried := false
	for _, earlier := range q.silent {
		if slices.Contains(earlier.Keys[:], call.Silent) {
			avoid.add(earlier.to)
			tried = true
		}
	}

	// One silent cluster confirms a watch, unless nothing at all is answered here.
	if tried && !c.isSuspicious() {
		return nil
	}

	to := elsewhere(avoid)
	if to == nil {
		if !tried {
			q.next = now.Add(stuckPause)
		}
		return nil
	}

	q.misses++
	q.next = now.Add(lostPause)
	return &Probe{Keys: call.Keys, home: c, to: to}
}

// Answered records the probe's success. If that shows a hang, it returns the answered
// probes, and when the silence began.
func (p *Probe) Answered(now time.Time) (proof []*Probe, since time.Time) {
	c := p.home
	q := &p.home.inquiry
	q.mu.Lock()
	defer q.mu.Unlock()
	defer c.schedule()

	q.next = time.Time{}
	if q.run.calls < minSilences {
		return nil, since // The cluster has had an event too, so the probe was in vain.
	}

	q.misses--
	q.run.answered = append(q.run.answered, p)
	if len(q.run.answered) < hangProof {
		return nil, since
	}

	proof = q.run.answered
	since = q.run.since
	q.run = silentRun{}
	q.hangsAt, q.hangsUntil = c.Answers.Load(), now.Add(hangTime)
	return proof, since
}

// Missed records that the probe was just as silent, or else has ended with an error.
func (p *Probe) Missed(silent bool, now time.Time) {
	q := &p.home.inquiry
	q.mu.Lock()
	defer q.mu.Unlock()

	q.next = now.Add(errorPause * time.Duration(q.misses))
	if silent {
		q.silent = append(q.silent, p)
		q.next = now
	}
	p.home.schedule()
}

// isSuspicious reports whether the silence is more likely a hang than a watch. The
// inquiry's mu is held.
//
// That is so if the cluster has never answered on this port, except for gRPC calls without a
// deadline, or if it has answered the path promptly three times and then nothing at all. The probe
// then goes at once, and a third cluster is tried too.
func (c *Cluster) isSuspicious() bool {
	r := &c.inquiry.run
	if c.Answers.Load() != r.answers {
		return false
	}
	return r.unusual || (r.answers == 0 && !r.undated)
}

// probeDue returns the time for the next probe, or zero. The inquiry's mu is held.
func (c *Cluster) probeDue() time.Time {
	q := &c.inquiry
	if q.run.calls < minSilences || q.misses >= maxMisses {
		return time.Time{}
	}

	due := q.run.since
	if !c.isSuspicious() {
		due = due.Add(longSilence)
	}

	if due.Before(q.next) {
		return q.next
	}
	return due
}

// schedule publishes probeDue. The inquiry's mu is held.
func (c *Cluster) schedule() {
	var nanoseconds int64
	if due := c.probeDue(); !due.IsZero() {
		nanoseconds = due.UnixNano()
	}
	c.inquiry.due.Store(nanoseconds)
}
