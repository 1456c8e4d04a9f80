// Package results moves requests away from a cluster that fails most of them, while
// another cluster serves them.
//
// Any failure opens an episode (episode.go). If most requests keep failing, the episode
// becomes a verdict (verdict.go), which covers only the callers and paths that have
// failed (scope.go). A few of its requests then test the other clusters
// (comparison.go), and the rest follow only if those succeed. Trials find out when the
// cluster has recovered. A cluster that queues the moved requests until they time out
// gets only as many as it serves (window.go). Silence that may be a hang or a quiet
// watch is no failure, until another cluster has answered such calls (inquiry.go).
//
// Each node decides for itself. The package does no I/O, and time is an input.
package results

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Result is what became of a request in a cluster.
type Result uint8

const (
	Served Result = iota
	// Rejected is a client error, such as 404.
	Rejected
	Failed
	// Abandoned means that the caller gave up before the answer.
	Abandoned
)

func (r Result) failed() bool { return r >= Failed }

// Report is the result of one attempt.
type Report struct {
	Kind
	Result Result
	Began  time.Time
	// Silent means that the cluster has answered no request since Began.
	Silent bool
	// Late marks the failure of a response that had begun well.
	Late bool
}

// maxVerdicts limits a cluster's verdicts. The least recently used one makes room.
const maxVerdicts = 16

// Cluster holds the results of one cluster's backends for a port.
type Cluster struct {
	Name string
	// Index is its position in a [Set].
	Index uint8
	// Answers counts the requests that it has served or rejected. The caller adds to it,
	// also while the [Tracker] is idle.
	Answers atomic.Uint64

	// queuesUntil is in Unix nanoseconds; see Queues.
	queuesUntil atomic.Int64
	inquiry     inquiry

	// usual includes the first counted of the Answers.
	usual   failureRate
	counted uint64
	episode episode
	// verdicts is in the order of their creation. The first that covers a request applies.
	verdicts []*verdict
}

// Queues reports whether the cluster has more moved requests than it can serve, so that
// its backends have queues. It takes no lock.
func (c *Cluster) Queues(now time.Time) bool { return now.UnixNano() < c.queuesUntil.Load() }

// Set is a set of clusters. It is comparable.
type Set [4]uint64

// Has reports whether the set contains a cluster.
func (s Set) Has(c *Cluster) bool { return s[c.Index/64]&(1<<(c.Index%64)) != 0 }

func (s Set) inverse() Set { return Set{^s[0], ^s[1], ^s[2], ^s[3]} }

func (s Set) union(other Set) Set {
	return Set{s[0] | other[0], s[1] | other[1], s[2] | other[2], s[3] | other[3]}
}

func (s *Set) add(c *Cluster) { s[c.Index/64] |= 1 << (c.Index % 64) }

// With returns the set with one more cluster.
func (s Set) With(c *Cluster) Set {
	s.add(c)
	return s
}

// Tracker holds the clusters of a port that have an episode or a verdict. The zero
// value is ready, and it is safe for concurrent use.
type Tracker struct {
	// These let requests bypass mu while nothing fails.
	watching, steering atomic.Bool

	mu       sync.Mutex
	troubled []*Cluster
	// shares has the clusters' moving shares of the requests, since one has moved.
	shares map[*Cluster]float64
}

// Watching reports whether Record needs successes too.
func (t *Tracker) Watching() bool { return t.watching.Load() }

// Steering reports whether Steer may move any request.
func (t *Tracker) Steering() bool { return t.steering.Load() }

// LateFailures returns the age up to which responses of a kind have failed after a good
// start, in a cluster that is under a verdict for that. It is 0 if there is none.
func (t *Tracker) LateFailures(k Kind) (age time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, c := range t.troubled {
		if v := c.verdictOn(k); v != nil {
			age = max(age, v.late.age)
		}
	}
	return age
}

// Record takes the result of an attempt in a cluster. It reports whether that says
// nothing about the cluster, because the caller fails where others succeed.
//
// It is no failure if the client reads slowly, cancels a download that is making progress, or
// leaves a stream that has had data. A stalled upload, a long poll or gRPC stream without an event,
// a failed TLS handshake and a connection that a policy drops do not count at all.
func (t *Tracker) Record(c *Cluster, r Report, now time.Time) (excused bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expire(now)

	// The result also tests this cluster for those that fail the same kind of request.
	for _, other := range t.troubled {
		if v := other.verdictOn(r.Kind); v != nil && other != c {
			v.recordElsewhere(c, &r, now)
		}
	}

	excused = c.record(&r, now)
	if c.isTroubled() && !slices.Contains(t.troubled, c) {
		t.troubled = append(t.troubled, c)
	}
	t.expire(now)
	return excused
}

func (c *Cluster) record(r *Report, now time.Time) (excused bool) {
	if v := c.verdictOn(r.Kind); v != nil {
		over := v.record(r, now)
		if over {
			c.verdicts = slices.DeleteFunc(c.verdicts, func(other *verdict) bool {
				return other == v
			})
		}
		return v.isExcused(now)
	}

	for _, v := range c.verdicts {
		if !v.callers.has(r.Caller) {
			v.noteOtherCaller(r.Result.failed(), now)
		}
	}

	c.recordInEpisode(r, now)
	return false
}

// recordInEpisode counts a result that no verdict covers. A failure opens an episode,
// and enough of them turn it into a verdict.
func (c *Cluster) recordInEpisode(r *Report, now time.Time) {
	e := &c.episode
	if !e.isOpen() {
		if !r.Result.failed() {
			return
		}
		c.countAnswers(0)
		e.start = now
	}

	recovered := e.add(r, now)
	if recovered {
		c.endEpisode()
		return
	}

	// A cluster's usual errors must not move traffic.
	if !r.Result.failed() || !e.exceedsThreshold(c.usual.value(), now) {
		return
	}

	// The cluster serves the other paths, so the fault is not the cluster's.
	if e.isOneBadPath() {
		c.endEpisode()
		return
	}

	// Unlike endEpisode, this keeps the outage out of the usual failure rate.
	c.addVerdict(newVerdict(e, now))
	*e = episode{}
}

// endEpisode counts failures that had no consequence as usual ones.
func (c *Cluster) endEpisode() {
	c.countAnswers(c.episode.Failures())
	c.episode = episode{}
}

func (c *Cluster) countAnswers(failures int) {
	answers := c.Answers.Load()
	c.usual.add(float64(failures), float64(failures)+float64(answers-c.counted))
	c.counted = answers
}

func (c *Cluster) addVerdict(v *verdict) {
	if len(c.verdicts) == maxVerdicts {
		oldest := slices.MinFunc(c.verdicts, func(a, b *verdict) int {
			return a.used.Compare(b.used)
		})
		c.verdicts = slices.DeleteFunc(c.verdicts, func(other *verdict) bool {
			return other == oldest
		})
	}
	c.verdicts = append(c.verdicts, v)
}

func (c *Cluster) verdictOn(k Kind) *verdict {
	for _, v := range c.verdicts {
		if v.Covers(k) {
			return v
		}
	}
	return nil
}

func (c *Cluster) isTroubled() bool { return c.episode.isOpen() || len(c.verdicts) > 0 }

// expire drops what is over, and updates the flags. mu is held.
func (t *Tracker) expire(now time.Time) {
	steering := false
	t.troubled = slices.DeleteFunc(t.troubled, func(c *Cluster) bool {
		if c.episode.isOpen() && now.Sub(c.episode.lastFailure) > forgetAfter {
			c.episode = episode{}
		}
		c.verdicts = slices.DeleteFunc(c.verdicts, func(v *verdict) bool { return v.isOver(now) })
		steering = steering || len(c.verdicts) > 0
		return !c.isTroubled()
	})

	t.watching.Store(len(t.troubled) > 0)
	t.steering.Store(steering)
}
