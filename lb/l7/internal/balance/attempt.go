package balance

import (
	"sync/atomic"
	"time"

	"causeway/lb/l7/internal/balance/internal/habits"
	"causeway/lb/l7/internal/balance/internal/results"
)

// Attempt follows a request on one endpoint, and feeds its result to ejection, failover
// and least_latency. One goroutine at a time calls Start, Responded, then Awaits and
// Received for each part of the body, and End. Only Start and End are required.
//
// The whole response counts. But a stream may last for hours, so its answer counts as a
// success for now, unless responses have recently failed after their answers (late.go).
// The answer is the first data, or the headers of what may be a quiet watch.
// If the client leaves, the path's habits tell whether that is a failure (wait.go).
type Attempt struct {
	endpoint *Endpoint
	query    *Query
	// answers is the cluster's number of them at the start.
	answers uint64
	stage   atomic.Uint32
	// credited means that the answer has counted as a success.
	answered, credited bool
	// familiar means that the habits learn nothing from it, unless its body pauses.
	familiar bool
	news     habits.News
	wait     Wait
	silence  silence
	timer    Timer
	probe    *results.Probe
	// held is the latency of an answer that has not counted yet. It counts if the
	// response still delivers data at the age of probation.
	held, probation time.Duration
}

// The stages of an attempt.
const (
	// waiting has no headers yet, responded has good ones, and streaming has data too.
	waiting uint32 = iota
	responded
	streaming
	// judged has a final result.
	judged
	// left plus a [Wait] has been judged by that. Its client may have only half-closed.
	left
)

// Start begins an attempt. q must stay valid until End.
func (a *Attempt) Start(e *Endpoint, q *Query) {
	*a = Attempt{endpoint: e, query: q, probe: q.probe}
	q.probe = nil
	if len(q.Tried) > 0 || q.Arrived.IsZero() {
		q.Arrived = e.port.table.now()
	}
	if c := e.cluster.Load(); c != nil {
		a.answers = c.Answers.Load()
	}

	e.Begin()
	if q.Request != nil && e.port.plan.Load().fastest != nil && !a.isWatch() {
		a.timer = e.timeFor(q.Caller)
	}
}

// Dialed records that the attempt has needed a new connection.
func (a *Attempt) Dialed() { a.timer.Dialed() }

// Responded takes the outcome by the response's headers. more is false if there is no body.
func (a *Attempt) Responded(o Outcome, more bool) {
	a.endProbe(o)
	if o != Success {
		a.judge(o)
		return
	}

	switch {
	case more && a.stage.CompareAndSwap(waiting, responded):
		a.recognize()
		if !a.expectsData() {
			a.answer()
		}
	case !more && a.stage.CompareAndSwap(waiting, streaming):
		a.learnEnd(waiting)
		a.familiar = true // What follows a switch of protocols is no part of the response.
		a.answer()
	}
}

// Received records a part of the response's body.
func (a *Attempt) Received() {
	table := a.endpoint.port.table
	a.silence.end(table)

	switch stage := a.stage.Load(); {
	case stage == responded && a.stage.CompareAndSwap(responded, streaming):
		a.learnAnswer()
		a.answer()
	case stage == streaming && a.probation > 0 && table.now().Sub(a.query.Arrived) > a.probation:
		a.probation = 0
		a.credit()
	}
}

// Abandon records that the client seems to have left, although the attempt continues.
// It may be called concurrently, between Start and End.
func (a *Attempt) Abandon() {
	stage := a.stage.Load()
	if stage >= judged {
		return
	}

	wait := a.judgeWait(stage)
	if a.stage.CompareAndSwap(stage, left+uint32(wait)) && !wait.IsHarmless() {
		a.noteLateError(Abandoned, stage == streaming)
		a.report(Abandoned, stage == streaming)
	}
}

// End records the final outcome. It does nothing unless an attempt is in progress.
func (a *Attempt) End(o Outcome) {
	e := a.endpoint
	if e == nil {
		return
	}

	if o.Failed() && e.Forbidden() {
		o = Neutral // A failback has reset its connection.
	}
	a.endProbe(o)
	a.judge(o)

	e.release()
	a.endpoint = nil
	a.query = nil
}

func (a *Attempt) answer() {
	if a.answered {
		return
	}
	a.answered = true

	a.probation = a.probationNeeded()
	if a.probation > 0 {
		a.held = a.timer.hold()
		return
	}
	a.credit()
}

// credit counts the response as a success before its end.
func (a *Attempt) credit() {
	a.credited = true
	a.finishTimer(Success)
	a.reportToCluster(results.Served, false)
}

func (a *Attempt) judge(o Outcome) {
	e := a.endpoint

	// Both the headers and the end may lead here, but an attempt counts only once.
	stage := a.stage.Swap(judged)
	switch {
	case stage == judged:
		return
	case stage == left+uint32(Hung) && o == Success:
		// The client had only half-closed, and has got its response.
	case stage >= left:
		a.wait = Wait(stage - left)
		if !a.wait.IsHarmless() {
			a.finishTimer(Abandoned)
			return
		}
	case o == Abandoned:
		a.wait = a.judgeWait(stage)
	case o == Success:
		a.learnEnd(stage)
	}

	// An error that follows the client's departure is the backend's reaction to that.
	harmless := a.wait.IsHarmless() && o != Success
	switch {
	case a.answered && (harmless || o == Neutral):
		o = Success // The client has left a stream that worked.
	case harmless:
		a.timer.discard()
		return
	case o == Neutral:
		a.timer.finish(o)
		return
	}

	a.noteLateError(o, a.answered)
	if o != Abandoned {
		e.history.countError(o != Success)
	}
	e.count(o, o == Failure)

	if excused := a.report(o, a.answered); excused {
		a.timer.discard()
		return
	}
	a.finishTimer(o)
}

// finishTimer gives least_latency the outcome, even if the timer has ended at the answer.
func (a *Attempt) finishTimer(o Outcome) {
	if a.held == 0 && (!a.credited || o == Success) {
		a.timer.finish(o)
		return
	}

	again := a.endpoint.timeFor(a.query.Caller)
	again.attempt.Began -= a.held
	again.finish(o)
	a.held = 0
}

// report compares the endpoint with its cluster, and that with the others. It returns
// whether the failure is the caller's own. late means that the response had begun well.
func (a *Attempt) report(o Outcome, late bool) (excused bool) {
	e := a.endpoint
	if e.cluster.Load() == nil {
		return false
	}

	switch o {
	case Success, Rejected, Throttled:
		e.endStreak()
		if a.credited {
			return false
		}
		if o == Success {
			return a.reportToCluster(results.Served, false)
		}
		return a.reportToCluster(results.Rejected, false)
	case Abandoned:
		// An overloaded cluster needs all of its backends, and a busy one is avoided anyway.
		if !e.cluster.Load().Queues(e.port.table.now()) {
			e.extendStreak(a.query.kind())
		}
		return a.reportToCluster(results.Abandoned, late)
	case Failure:
		// Endpoint.count ejects it for all requests.
	default:
		e.extendStreak(a.query.kind())
	}
	return a.reportToCluster(results.Failed, late)
}

func (a *Attempt) reportToCluster(result results.Result, late bool) (excused bool) {
	c := a.endpoint.cluster.Load()
	port := a.endpoint.port.Base()
	if c == nil {
		return false
	}

	if result < results.Failed {
		c.Answers.Add(1)
		if !port.results.Watching() {
			return false
		}
	}

	report := results.Report{
		Kind: a.query.kind(), Result: result, Began: a.query.Arrived,
		Silent: c.Answers.Load() == a.answers, Late: late,
	}
	return port.results.Record(c, report, port.table.now())
}
