// Package latency holds the estimates behind least_latency: when a cluster has
// enough of one node's requests, and which backends to avoid.
//
// Clusters are filled in order. While one responds slower than a later one, it
// gets a window, as in TCP's congestion control: a limit on the requests that
// await its response. Unlike a share, a window admits fewer requests as soon as
// a queue grows, so nodes that react at the same time do not oscillate.
//
// Times are offsets from any fixed moment. The caller serializes all calls.
package latency

import "time"

// Result classifies an attempt.
type Result uint8

const (
	// Ignored says nothing about the backend.
	Ignored Result = iota
	// Canceled got no response, through no fault of the backend.
	Canceled
	Served
	// Rejected is a client error, such as 404.
	Rejected
	// Failed is a server error that the request may have caused, such as 500.
	Failed
	// Shed is a sign of overload, such as 429, 503 or a timeout.
	Shed
)

const (
	// minGain is how much faster another cluster must be in any case.
	minGain = 2 * time.Millisecond
	// An unused cluster that may be faster gets a request at most this often,
	// and all such clusters at most this share.
	probeInterval = 10 * time.Second
	probeShare    = 0.008
	// stallRequests without a response suggest that a whole cluster hangs.
	stallRequests = 8
)

// Cluster is what a node has observed of one cluster's backends for a port.
type Cluster struct {
	RTT time.Duration
	// Later lists the clusters that may take over its requests, in order.
	Later []*Cluster

	window window
	// culprit is the caller whose requests have shrunk the window. The others bypass it,
	// until theirs do too, and shared is set.
	culprit uint64
	shared  bool
	estimate
	// failures and rejections are the recent fractions of such responses.
	failures, rejections float64
	// normal means that the last counted response was neither slow nor a failure.
	normal bool

	nextProbe time.Duration
	// unanswered counts the requests since the last response. stalled is the one with
	// which they reached stallRequests.
	unanswered int
	stalled    Attempt
}

// Limited reports whether the cluster has a window.
func (c *Cluster) Limited() bool { return c.window.size > 0 && len(c.Later) > 0 }

// Failing reports whether many of its recent responses were failures.
func (c *Cluster) Failing() bool { return c.failures > 0.05 }

// Admits reports whether the cluster takes another request. chance is uniform
// in [0, 1).
func (c *Cluster) Admits(now time.Duration, caller uint64, chance float64) bool {
	if len(c.Later) == 0 {
		return true
	}
	if c.unanswered >= stallRequests && c.samples > 0 {
		if limit, ok := c.tolerance(); ok && now-c.stalled.Began > 2*max(limit, c.mean) {
			c.shrink(now, Attempt{now, c.window.waiting, c.stalled.caller}, minShrink)
			c.unanswered = 0
		}
	}
	return (!c.shared && caller != c.culprit) || c.window.admits(now, chance)
}

func (c *Cluster) shrink(now time.Duration, a Attempt, factor float64) {
	if c.window.size == 0 {
		c.culprit = a.caller
		c.shared = false
	}
	c.shared = c.shared || a.caller != c.culprit
	c.window.shrink(now, a, factor)
}

// Probe returns the index in Later of a cluster that should get this request
// instead, to learn whether it is faster, or -1. chance is uniform in [0, 1):
// a count would make all nodes probe at the same time.
func (c *Cluster) Probe(now time.Duration, chance float64) int {
	i := int(chance / probeShare * float64(len(c.Later)))
	if i >= len(c.Later) {
		return -1
	}
	other := c.Later[i]
	if now < other.nextProbe || (other.RTT+minGain >= c.mean && !c.Failing()) {
		return -1
	}
	other.nextProbe = now + probeInterval
	return i
}

// Attempt is a request that awaits its response.
type Attempt struct {
	Began time.Duration
	// waiting is the number of such attempts when it began, with itself.
	waiting int
	caller  uint64
}

// Begin records that a request is sent. End must follow.
func (c *Cluster) Begin(now time.Duration, caller uint64) Attempt {
	c.window.waiting++
	c.nextProbe = now + probeInterval
	c.unanswered++

	a := Attempt{now, c.window.waiting, caller}
	if c.unanswered == stallRequests {
		c.stalled = a
	}
	return a
}

// End records the start of the response from b, or that none came.
//
// The start is the body's first byte or message, so that a queue behind early headers counts. For a
// path that does not usually send data within 3 s, it is the headers. The final status counts, and
// an error is never a fast response: 429, 502 to 504, UNAVAILABLE, RESOURCE_EXHAUSTED or mostly
// other server errors shrink the window, unless the other clusters fail too.
func (c *Cluster) End(a Attempt, b *Backend, now time.Duration, r Result) {
	took := max(now-a.Began, time.Microsecond)
	c.window.waiting--
	if r == Ignored || (r == Canceled && took <= c.mean) {
		c.unanswered = max(0, c.unanswered-1)
		return // Otherwise the client has given up, and the latency is at least this.
	}

	c.unanswered = 0
	failed := r >= Failed
	known := b.Avoided()
	b.observe(now, took, &c.estimate, failed)
	if known && b.Avoided() && c.normal {
		return // The fault is this backend's, and not the cluster's.
	}

	c.normal = !b.Avoided()
	if now-c.updated >= probeInterval {
		c.failures = c.failures / 4
		c.rejections = c.rejections / 4
		c.samples = min(c.samples, 1)
	}

	c.failures, c.rejections = blend(c.failures, failed), blend(c.rejections, r == Rejected)
	previous := c.last
	c.updated = now
	if r <= Served {
		c.add(took) // Errors are often fast, and would attract requests.
	}
	c.adjust(a, now, took, previous, r)
	c.window.pace(now, max(took, c.mean))
}

func blend(rate float64, event bool) float64 {
	if event {
		return 0.9*rate + 0.1
	}
	if rate < 1e-6 {
		return 0 // Denormal numbers are slow.
	}
	return 0.9 * rate
}

// adjust resizes the window after a response.
func (c *Cluster) adjust(a Attempt, now, took, previous time.Duration, r Result) {
	limit, ok := c.tolerance()
	seen := min(took, c.mean)
	if !c.Limited() {
		seen = min(seen, previous) // One slow request is no reason to leave.
	}

	switch {
	case r == Shed && c.failsMore(0.05), r == Failed && c.failsMore(0.4):
		c.shrink(now, a, max(minShrink, 0.8-c.failures))
	case !ok:
		c.window.size = 0
	case seen > limit:
		c.shrink(now, a, max(minShrink, 0.9*float64(limit)/float64(seen)))
	default:
		c.window.grow(now, a)
	}
}

// failsMore reports whether a later cluster's failure rate is lower by a margin.
func (c *Cluster) failsMore(margin float64) bool {
	for _, other := range c.Later {
		if c.failures > 2*other.failures+margin {
			return true
		}
	}
	return false
}

// tolerance returns the latency above which a later cluster is clearly faster,
// or false if none can take over. One with many more errors cannot.
//
// The margin is the largest of 2 ms, an eighth of the backends' own time and the usual jitter.
func (c *Cluster) tolerance() (limit time.Duration, ok bool) {
	for _, other := range c.Later {
		if other.failures > c.failures+0.15 || other.rejections > c.rejections+0.4 {
			continue
		}
		expected := other.mean
		noise := 2 * c.noise
		switch {
		case other.samples == 0:
			expected = other.RTT + max(0, c.lowest-c.RTT)
		case other.samples >= settled:
			noise = min(c.noise, other.noise) // A queue adds to the noise.
		}
		// The distance is certain, but backends' speeds differ a little.
		expected += max(minGain, noise, (expected-other.RTT)/8)
		if !ok || expected < limit {
			limit = expected
			ok = true
		}
	}
	return limit, ok
}
