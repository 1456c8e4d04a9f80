package results

import "time"

const (
	// maxPending requests of a round may await their result.
	maxPending = 3
	// proof is how many must succeed in a row.
	proof = 2
	// After maxFailed failures, a round takes only requests unlike those. It ends after
	// maxUnserved results other than success.
	maxFailed, maxUnserved = 2, 8
	// The next round waits for a pause that doubles, and for roundShare requests.
	minRoundPause, maxRoundPause = 5 * time.Second, 30 * time.Second
	roundShare                   = 32
	// A proven cluster stays so while it serves a share that is higher by minAdvantage,
	// over about useSamples requests, and for dropAfter beyond that.
	minAdvantage = 0.15
	useSamples   = 8
	dropAfter    = 3 * time.Second
	// It is then left alone for a random time, whose limit grows with each drop.
	restStep, maxRest = 40 * time.Second, 2 * time.Minute
)

// comparison tests whether another cluster serves the requests of a verdict. It sends
// them in small rounds, so that an error that all clusters give moves almost nothing.
type comparison struct {
	cluster *Cluster
	proven  bool
	// failures is the moving share of failed requests since the proof, and useful is when
	// it last was low enough.
	failures float64
	useful   time.Time
	// dropped is set between the loss of the proof and the choice of restsUntil.
	dropped    bool
	restLimit  time.Duration
	restsUntil time.Time

	window window

	round round
	pause time.Duration
}

type round struct {
	ends                              time.Time
	pending, passes, failed, unserved int
	// skipped counts the requests that it has turned away.
	skipped int
}

// rests reports whether the cluster has lost its proof a short time ago. The mesh may
// have overloaded it, so the nodes must not all try again together.
func (c *comparison) rests(chance float64, now time.Time) bool {
	if c.dropped {
		c.dropped = false
		c.restsUntil = now.Add(time.Duration(chance * float64(c.restLimit)))
		c.restLimit = min(c.restLimit+restStep, maxRest)
	}
	return now.Before(c.restsUntil)
}

// rejects reports whether the cluster has just failed such a request too. doubted
// means that its caller or path has mostly failed outside its own cluster.
func (c *comparison) rejects(doubted bool, now time.Time) bool {
	r := &c.round
	if c.proven || (r.unserved < maxUnserved && (r.failed < maxFailed || !doubted)) {
		return false
	}

	r.skipped++
	return now.Before(r.ends) || r.skipped < roundShare
}

// admits reports whether a request that it does not reject tests the cluster.
func (c *comparison) admits(now time.Time) bool {
	// A round that goes well continues, however rare the requests are.
	if !now.Before(c.round.ends) && (c.round.passes == 0 || c.round.pending > 0 || c.failsToo()) {
		c.pause = min(max(2*c.pause, minRoundPause), maxRoundPause)
		c.round = round{ends: now.Add(c.pause)}
	}
	if c.round.pending >= maxPending {
		return false
	}
	c.round.pending++
	return true
}

// recordUse takes a result after the proof. An overloaded cluster is still better than a
// broken one. If all nodes left it, they would soon overload it again.
func (c *comparison) recordUse(result Result, successAtHome float64, now time.Time) {
	c.failures -= c.failures / useSamples
	if result.failed() {
		c.failures += 1.0 / useSamples
	}

	switch {
	case !result.failed() && 1-c.failures >= successAtHome+minAdvantage, c.useful.IsZero():
		c.useful = now
	case now.Sub(c.useful) >= dropAfter && 1-c.failures < successAtHome+minAdvantage:
		*c = comparison{cluster: c.cluster, dropped: true, restLimit: c.restLimit}
	}
}

func (c *comparison) recordRound(result Result) {
	r := &c.round
	r.pending = max(0, r.pending-1)

	if result == Served {
		r.passes++
		c.proven = r.passes >= proof && r.unserved < maxUnserved
		return
	}

	// A cluster that responds with 404 to everything is no replacement either.
	r.passes = 0
	r.unserved++
	if result.failed() {
		r.failed++
	}
}

func (c *comparison) failsToo() bool {
	return !c.proven && (c.round.failed >= maxFailed || c.round.unserved >= maxUnserved)
}

// comparisonWith returns the verdict's comparison with a cluster, which it adds if needed.
func (v *verdict) comparisonWith(cluster *Cluster) *comparison {
	for _, c := range v.comparisons {
		if c.cluster == cluster {
			return c
		}
	}
	c := &comparison{cluster: cluster}
	v.comparisons = append(v.comparisons, c)
	return c
}
