package results

import "time"

// State is the stage of a verdict.
//
//	From       To         When
//	Suspected  Moved      another cluster has served such requests
//	Suspected  gone       they succeed again
//	Moved      Suspected  no other cluster is left
//	Moved      Returning  two trials in a row succeed
//	Returning  Moved      most of the returned requests fail
//	Returning  gone       all have returned
//	any        gone       there has been no such request for a while
type State uint8

const (
	// Suspected requests stay, except for a few that test other clusters.
	Suspected State = iota
	// Moved requests go to other clusters, except for trials.
	Moved
	// Returning requests come back gradually.
	Returning
)

const (
	// A trial is due after a pause and trialShare requests, so that under 1 % fail. The
	// pause doubles up to maxTrialPause.
	minTrialPause, maxTrialPause = 5 * time.Second, 20 * time.Second
	trialShare                   = 128
	// A quiet node would then take minutes to return, so it accepts more failures.
	quietTrialPause = 22 * time.Second
	quietTrialShare = 14
	// confirmPause replaces those after a trial has succeeded.
	confirmPause = 200 * time.Millisecond
	// trialPasses in a row begin the return, which takes rampTime from rampStart.
	trialPasses = 2
	rampTime    = 5 * time.Second
	rampStart   = 0.05
	// excuseTime is how long a success of another caller speaks for the cluster.
	excuseTime = 10 * time.Second
	// forgetAfter is how long results stay relevant without new requests.
	forgetAfter = 2 * time.Minute
)

// verdict is the conclusion that a cluster fails the requests in a scope.
type verdict struct {
	Scope
	lead
	state State
	// since is when the state began, and used when the scope last had a request.
	since, used time.Time

	// personal means that the failures may be one caller's own fault: a short deadline,
	// or a bad path. It is assumed until excusedUntil.
	personal     bool
	excusedUntil time.Time
	// impatient means that its one caller has mostly given up. An excuse then keeps the
	// requests at home. Errors still move if they are most of the node's traffic, or a
	// monitor's rare success would pin an application to a cluster without its database.
	impatient bool

	// skipped counts the requests that went elsewhere since the trial at tried.
	skipped int
	tried   time.Time
	pause   time.Duration
	// head shortens the first quiet pause at random, so that nodes do not try in step.
	head time.Duration
	// returned counts the results while Returning.
	returned count

	late lateness
	// home has the scope's results in the cluster itself, until they move.
	home Evidence
	// elsewhere has the scope's recent results in the other clusters.
	elsewhere   Evidence
	comparisons []*comparison
	// stuck means that the last request had no other cluster to go to.
	stuck bool
	// overflowed is when a request last stayed because the proven clusters were full.
	overflowed time.Time
}

func newVerdict(e *episode, now time.Time) *verdict {
	v := &verdict{
		Scope: e.Scope(), lead: e.lead, home: e.Evidence, since: now, used: now, tried: now,
		pause: minTrialPause,
	}
	v.late = e.late
	v.impatient = len(v.callers) == 1 && 2*e.abandoned > e.total.failed
	v.personal = v.impatient || (len(v.callers) == 1 && len(v.paths) == 1)

	_, otherCallers := e.callers.worst(e.total)
	if otherCallers.served > 0 && otherCallers.failed == 0 {
		v.noteOtherCaller(false, now)
	}
	return v
}

func (v *verdict) enter(s State, now time.Time) {
	v.state = s
	v.since = now
	v.tried = now
	v.skipped = 0
	v.returned = count{}
	v.lead = lead{size: minLead, lastFailure: now}
}

func (v *verdict) isOver(now time.Time) bool {
	switch {
	case v.state == Returning && now.Sub(v.since) >= rampTime:
		return true
	case v.state == Suspected && now.Sub(v.lastFailure) > forgetAfter:
		return true // Quiet watches use it, but have no results.
	}
	return now.Sub(v.used) > forgetAfter
}

func (v *verdict) isExcused(now time.Time) bool { return now.Before(v.excusedUntil) }

// noteOtherCaller takes a result of another caller in the same cluster.
func (v *verdict) noteOtherCaller(failed bool, now time.Time) {
	if !v.personal {
		return
	}
	if failed {
		v.excusedUntil = time.Time{}
		return
	}

	v.excusedUntil = now.Add(excuseTime)
	if v.impatient && v.state != Suspected {
		v.enter(Suspected, now)
	}
}

// record takes a result from the cluster itself, and reports whether the verdict is over.
func (v *verdict) record(r *Report, now time.Time) (over bool) {
	failed := r.Result.failed()
	v.late.add(r, now)
	if v.state == Suspected {
		v.home.Add(r.Kind, failed)
		return v.add(failed, now)
	}

	// Requests may hang until after the repair. And those that fail in every cluster
	// must not keep the others away.
	if r.Began.Before(v.since) || (failed && v.elsewhere.singlesOut(r.Kind)) {
		return false
	}

	if v.state == Returning {
		v.returned.add(failed)
		if v.returned.failed >= minLead && v.returned.mostlyFailed() {
			v.enter(Moved, now)
		}
		return false
	}

	// Among the many requests that overflow, two in a row may succeed by chance.
	v.add(failed, now)
	byChance := now.Sub(v.overflowed) < sustained && now.Sub(v.lastFailure) < sustained
	if v.passes >= trialPasses && !byChance {
		v.enter(Returning, now)
	}
	return false
}

// recordElsewhere takes a result from another cluster.
func (v *verdict) recordElsewhere(cluster *Cluster, r *Report, now time.Time) {
	v.elsewhere.Add(r.Kind, r.Result.failed())

	c := v.comparisonWith(cluster)
	c.window.release(r.Began)
	switch {
	case !c.proven && v.home.resembles(r.Kind):
		c.window.record(r, now)
		c.recordRound(r.Result)
	case c.proven && !v.elsewhere.singlesOut(r.Kind):
		handled := c.window.record(r, now)
		if c.window.isLimiting(now) {
			cluster.queuesUntil.Store(now.Add(limitingTime).UnixNano())
		}
		if handled {
			return
		}
		home := v.home.total
		c.recordUse(r.Result, float64(home.served)/float64(home.served+home.failed), now)
	}
}

// keeps reports whether a request that would go to the cluster still does.
func (v *verdict) keeps(r *Request, now time.Time) bool {
	switch v.state {
	case Suspected:
		return v.passes > 0 || (v.impatient && v.isExcused(now))
	case Returning:
		return r.Chance < rampStart+float64(now.Sub(v.since))/float64(rampTime)
	}

	if !v.wantsTrial(r, now) {
		return false
	}

	// A request that fails elsewhere too is a poor test, but may be all that is left.
	if v.passes == 0 && v.elsewhere.singlesOut(r.Kind) && now.Sub(v.tried) < quietTrialPause+minTrialPause {
		return false
	}
	v.beginTrial(now)
	return true
}

// wantsTrial counts a request that could be a trial, and reports whether one is due.
func (v *verdict) wantsTrial(r *Request, now time.Time) bool {
	if r.Retry {
		return false
	}
	v.skipped++

	waited := now.Sub(v.tried)
	if v.passes > 0 {
		return waited >= confirmPause
	}
	return (waited >= v.pause && v.skipped >= trialShare) ||
		(waited >= quietTrialPause-v.head && v.skipped >= quietTrialShare)
}

func (v *verdict) beginTrial(now time.Time) {
	if v.passes == 0 {
		v.pause = min(2*v.pause, maxTrialPause)
	}
	v.tried = now
	v.skipped = 0
	v.head = 0
}
