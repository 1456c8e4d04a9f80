package results

import "time"

// Request is a request for which the balancer has chosen a cluster.
type Request struct {
	Kind
	// Retry is set after the first attempt.
	Retry bool
	// Chance is uniform in [0, 1). Requests return in its order.
	Chance float64
}

// Steer reports whether a request goes to the cluster that elsewhere has returned,
// instead of home. elsewhere chooses one outside a set, or returns nil.
//
// A test elsewhere that fails or gets 4xx is repeated, with pauses of up to 30 s. A response
// succeeds at its first data, but if the failures came later than that, it must complete or still
// deliver data after that point. A verdict's path includes the method, but not the query, numbers
// or UUIDs.
func (t *Tracker) Steer(
	r Request, home *Cluster, now time.Time, elsewhere func(avoid Set) *Cluster,
) (moved bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expire(now)

	v := home.verdictOn(r.Kind)
	if v == nil {
		t.countShare(home, &r)
		return false
	}

	v.used = now
	if v.keeps(&r, now) {
		if v.state != Moved { // A trial is no share.
			t.countShare(home, &r)
		}
		return false
	}

	// A proven cluster that fails many requests itself is the last resort.
	full := v.full(now)
	other := elsewhere(t.failing(v, home, &r, now).union(full))
	stuck := other == nil
	if stuck || !v.offer(other, &r, now) {
		other = nil
		if avoid := v.proven().inverse().union(full); avoid.inverse() != (Set{}) {
			other = elsewhere(avoid)
		}
	}

	if other == nil {
		v.stay(stuck, full != Set{}, &r, now)
		t.countShare(home, &r)
		return false
	}

	if v.state == Suspected && v.proven().Has(other) {
		v.enter(Moved, now)
		v.head = time.Duration(r.Chance * float64(quietTrialPause-minTrialPause))
		clear(t.shares)
	}

	v.stuck = false
	v.comparisonWith(other).window.admit(&r, now)
	t.countShare(other, &r)
	return true
}

// WithLeft returns a set with the clusters that requests of a kind have left added.
func (t *Tracker) WithLeft(clusters Set, k Kind) Set {
	if !t.Steering() {
		return clusters
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.troubled {
		if v := c.verdictOn(k); v != nil && v.state == Moved {
			clusters.add(c)
		}
	}
	return clusters
}

func (v *verdict) proven() (clusters Set) {
	for _, c := range v.comparisons {
		if c.proven {
			clusters.add(c.cluster)
		}
	}
	return clusters
}

// full returns the proven clusters that have no room for another request.
func (v *verdict) full(now time.Time) (clusters Set) {
	for _, c := range v.comparisons {
		if c.proven && c.window.isFull(now) {
			clusters.add(c.cluster)
		}
	}
	return clusters
}

// failing returns the clusters to which a verdict's request must not go.
func (t *Tracker) failing(v *verdict, home *Cluster, r *Request, now time.Time) (avoid Set) {
	avoid.add(home)

	for _, c := range t.troubled {
		own := c.verdictOn(r.Kind)
		if c == home || own == nil || own.state == Returning {
			continue
		}
		own.used = now

		v.comparisonWith(c) // for the report
		if !own.wantsTrial(r, now) {
			avoid.add(c)
		}
	}

	doubted := v.elsewhere.doubts(r.Kind)
	for _, c := range v.comparisons {
		if c.rests(r.Chance, now) || (c.cluster.verdictOn(r.Kind) == nil && c.rejects(doubted, now)) {
			avoid.add(c.cluster)
		}
	}
	return avoid
}

// offer reports whether another cluster takes a verdict's request.
func (v *verdict) offer(other *Cluster, r *Request, now time.Time) bool {
	if own := other.verdictOn(r.Kind); own != nil && own.state != Returning {
		own.beginTrial(now)
		return true
	}

	// A retry may never be sent, and the success of an unlike request proves nothing.
	c := v.comparisonWith(other)
	return c.proven || (!r.Retry && v.home.resembles(r.Kind) && c.admits(now))
}

// stay records that a request could not be moved.
func (v *verdict) stay(stuck, full bool, r *Request, now time.Time) {
	if r.Retry {
		return // It has only run out of backends.
	}
	if full {
		v.overflowed = now
		return
	}

	v.stuck = stuck
	if v.state == Moved {
		v.enter(Suspected, now)
	}
}

// shareSamples is about the number of requests behind the reported shares.
const shareSamples = 64

func (t *Tracker) countShare(c *Cluster, r *Request) {
	if r.Retry {
		return
	}

	if t.shares == nil {
		t.shares = map[*Cluster]float64{}
	}

	const negligible = 0.01
	for other, share := range t.shares {
		t.shares[other] = share * (1 - 1.0/shareSamples)
		if share < negligible {
			delete(t.shares, other)
		}
	}
	t.shares[c]++
}
