package results

import (
	"math"
	"time"
)

const (
	// sustained is how long most requests must fail. A pod's crash fails many at once.
	sustained = time.Second
	// minLead and maxLead bound by how many the failures must outnumber the successes.
	// maxLead failures in a row need not be sustained.
	minLead, maxLead = 3, 24
	// falseAlarms is the chance that a cluster's usual errors reach the required lead.
	falseAlarms = 1e-4
	// usualSamples is about the number of requests behind the usual failure rate.
	usualSamples = 64
	// dominant is the share of all requests from which one path is the whole Service.
	dominant = 0.8
)

// lead tracks by how many the failures outnumber the successes.
type lead struct {
	size float64
	// passes counts the successes since lastFailure.
	passes      int
	lastFailure time.Time
}

// add counts a request, and reports whether the failures are over.
func (l *lead) add(failed bool, now time.Time) (over bool) {
	if failed {
		l.size = min(l.size+1, 2*maxLead)
		l.passes = 0
		l.lastFailure = now
		return false
	}

	l.size -= successWeight
	l.passes++
	return l.size <= 0 || (l.passes >= minLead && now.Sub(l.lastFailure) >= sustained)
}

// episode is a period in which most of a cluster's requests have failed. It begins
// with any failure, and ends when successes have caught up or it leads to a verdict.
type episode struct {
	lead
	Evidence
	// start is zero outside an episode.
	start time.Time
	// silentSince is a time since which the cluster has answered no request, or zero.
	silentSince time.Time
	// inARow counts the latest failures of requests that were sent during the episode.
	inARow    int
	abandoned int
	late      lateness
}

// lateness is the age at which responses that had begun well have recently failed.
type lateness struct{ age time.Duration }

func (l *lateness) add(r *Report, now time.Time) {
	if !r.Result.failed() {
		return
	}

	// One old stream must not set the age for good.
	l.age -= l.age / 8
	if r.Late {
		l.age = max(l.age, now.Sub(r.Began), time.Millisecond)
	}
}

func (e *episode) isOpen() bool { return !e.start.IsZero() }

// add counts a request, and reports whether the episode is over.
func (e *episode) add(r *Report, now time.Time) (over bool) {
	failed := r.Result.failed()
	e.Evidence.Add(r.Kind, failed)
	e.late.add(r, now)

	switch {
	case !failed:
		e.inARow = 0
		e.silentSince = time.Time{}
	case r.Result == Abandoned:
		e.abandoned++
	case !r.Began.Before(e.start):
		e.inARow++
	}
	if failed && r.Silent && (e.silentSince.IsZero() || r.Began.Before(e.silentSince)) {
		e.silentSince = r.Began
	}

	return e.lead.add(failed, now)
}

// exceedsThreshold reports whether the failures are more than chance, given the usual rate.
func (e *episode) exceedsThreshold(usual float64, now time.Time) bool {
	if e.size < requiredLead(usual) {
		return false
	}

	// In a hang, the first failure is known only when its caller gives up.
	silent := !e.silentSince.IsZero() && now.Sub(e.silentSince) >= sustained
	return silent || now.Sub(e.start) >= sustained || e.inARow >= maxLead
}

// isOneBadPath reports whether one path fails, beside a fair share of others that work.
func (e *episode) isOneBadPath() bool {
	_, others := e.paths.worst(e.total)
	return len(e.Scope().paths) == 1 && float64(others.served) > (1-dominant)*float64(e.total.failed+e.total.served)
}

// requiredLead follows from the gambler's ruin: independent failures at a rate p below
// one half reach a lead of n with a chance of (p/(1-p))^n.
func requiredLead(usual float64) float64 {
	if usual >= 0.5 {
		return maxLead
	}
	n := math.Log(falseAlarms) / math.Log(usual/(1-usual))
	return min(max(n, minLead), maxLead)
}

// failureRate is a moving average over a cluster's requests, without its outages.
type failureRate struct{ failed, all float64 }

func (r *failureRate) add(failed, all float64) {
	kept := math.Pow(1-1.0/usualSamples, all)
	if all > usualSamples {
		failed *= usualSamples / all
		all = usualSamples
	}
	r.failed = kept*r.failed + failed
	r.all = kept*r.all + all
}

func (r *failureRate) value() float64 { return r.failed / max(r.all, 1) }
