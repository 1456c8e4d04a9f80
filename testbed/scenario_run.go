package testbed

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"causeway/identity"
	"causeway/internal/wait"
)

// world is the system that a scenario changes and observes: a bed or a fake.
type world interface {
	// kill returns the time just before the fault.
	kill(context.Context, Victim) (time.Time, error)
	// start calls begun once the interfaces are up or the process has started, and
	// returns when it is healthy.
	start(ctx context.Context, v Victim, begun func(time.Time)) error
	partition(context.Context, Partition) error
	lose(ctx context.Context, percent float64) error
	mtu(context.Context, PathMTU) error
	delay(context.Context, Delay) error
	clock(ctx context.Context, place string, offset time.Duration) error
	heal(context.Context) error
	flap(context.Context, identity.NodeName, FlapOptions) error
	// runServer returns when the server is a backend on its own node.
	runServer(ctx context.Context, node identity.NodeName, name string) error
	deleteServer(ctx context.Context, name string) error
	// traffic sends requests from a cluster's client until stop, which returns nil if the client was killed.
	traffic(ctx context.Context, cluster string, rate float64) (stop func() (*LoadResult, error), err error)
	// observe takes a snapshot of the requested sources. Unless a fresh one is requested,
	// it may be half a kernelInterval old.
	observe(context.Context, sources) *snapshot
}

// Polling intervals by source. Polling competes with the clusters for CPU: reading
// nine nodes' maps every 8 ms delays a cluster's start by half a second.
const (
	kernelInterval = 50 * time.Millisecond
	viewInterval   = 200 * time.Millisecond
	statusInterval = 200 * time.Millisecond
)

// ScenarioEvent reports the start or result of a scenario step.
type ScenarioEvent struct {
	// Line is the line number, or 0 for steps that are not in the file.
	Line int
	// Step is the line's text.
	Step string
	Done bool
	Err  error
	// Detail describes the result.
	Detail string
	Took   time.Duration
}

// scenarioRun is a run of a scenario.
type scenarioRun struct {
	scenario *Scenario
	world    world
	report   func(ScenarioEvent)
	fail     context.CancelCauseFunc
	// since is when the last action took effect; faults holds the times of the faults.
	since   time.Time
	faults  []interval
	pending *pendingAction
	// started is set if the last action was a start.
	started bool
	// watches are the active "from here on" steps.
	watches []*watch
	sending map[string]func() (*LoadResult, error)
	traffic map[string]*LoadResult

	mu    sync.Mutex
	extra []string // servers that the scenario has run and not deleted
	churn *churn
}

// pendingAction has taken effect and continues in the background.
type pendingAction struct {
	step step
	done chan error
}

// run executes the steps of a scenario. The error is a *StepError, unless ctx has ended.
func (s *Scenario) run(ctx context.Context, w world, report func(ScenarioEvent)) (err error) {
	if report == nil {
		report = func(ScenarioEvent) {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	r := &scenarioRun{
		scenario: s, world: w, report: report, fail: cancel, since: time.Now(),
		sending: map[string]func() (*LoadResult, error){}, traffic: map[string]*LoadResult{},
	}
	err = r.steps(ctx)
	// A watch's failure takes precedence over the step that it interrupted.
	var seen *StepError
	if cause := context.Cause(ctx); errors.As(cause, &seen) {
		err = seen
	}
	return errors.Join(err, r.end(err != nil))
}

func (r *scenarioRun) steps(ctx context.Context) error {
	steps := r.scenario.steps
	for len(steps) > 0 {
		n := 1
		// Expectations with the same start are polled together, so that none delays another.
		for steps[0].mode == within && n < len(steps) && steps[n].mode == within {
			n++
		}
		if err := r.together(ctx, steps[:n]); err != nil {
			return err
		}
		steps = steps[n:]
	}
	if err := r.join(ctx); err != nil {
		return err
	}
	return r.endWatches(ctx)
}

func (r *scenarioRun) together(ctx context.Context, steps []step) error {
	if steps[0].mode == within {
		return r.within(ctx, steps)
	}
	st := steps[0]
	began := time.Now()
	r.report(ScenarioEvent{Line: st.line, Step: st.text})
	detail, err := r.step(ctx, st)
	r.report(ScenarioEvent{Line: st.line, Step: st.text, Done: true, Err: err, Detail: detail, Took: time.Since(began)})
	return err
}

func (r *scenarioRun) step(ctx context.Context, st step) (detail string, err error) {
	switch st.mode {
	case doing:
		return "", r.act(ctx, st)
	case now:
		return "", r.now(ctx, st)
	case lasting:
		return r.lasting(ctx, st)
	case fromHere:
		r.watches = append(r.watches, r.watch(ctx, st))
		return "", nil
	}
	return "", r.endWatches(ctx)
}

// act starts an action and returns when it has taken effect. The next action waits
// for it to finish.
func (r *scenarioRun) act(ctx context.Context, st step) error {
	if err := r.join(ctx); err != nil {
		return err
	}
	from := time.Now()
	begun := make(chan time.Time, 1)
	done := make(chan error, 1)
	go func() {
		done <- st.action.do(ctx, r, func(at time.Time) { begun <- at })
	}()
	r.pending = &pendingAction{st, done}
	r.started = st.action.starts
	select {
	case r.since = <-begun:
	case err := <-done:
		r.pending = nil
		if err != nil {
			return r.stepError(ctx, st, err)
		}
		r.since = time.Now()
		select { // it has returned as well
		case r.since = <-begun:
		default:
		}
	}
	if st.action.fault {
		r.faults = append(r.faults, interval{from, r.since})
	}
	return nil
}

// join waits for an action that continues in the background.
func (r *scenarioRun) join(ctx context.Context) error {
	if r.pending == nil {
		return nil
	}
	p := r.pending
	r.pending = nil
	if err := <-p.done; err != nil {
		return r.stepError(ctx, p.step, err)
	}
	return nil
}

// stepError reports a step that could not run, unless it was interrupted.
func (r *scenarioRun) stepError(ctx context.Context, st step, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return &StepError{File: r.scenario.Name, Line: st.line, Step: st.text, Err: err}
}

// unexpected reports that a step's expectation was not met.
func (r *scenarioRun) unexpected(st step, actual string) *StepError {
	return &StepError{File: r.scenario.Name, Line: st.line, Step: st.text, Actual: actual}
}

// observe takes a snapshot and adds the run's own state.
func (r *scenarioRun) observe(ctx context.Context, what sources, since time.Time) *snapshot {
	s := r.world.observe(ctx, what)
	s.since = since
	s.traffic = r.traffic
	s.faults = r.faults
	s.bound = r.scenario.bound
	s.extraRequestTime = r.scenario.Setup.extraRequestTime()
	return s
}

// needs returns the sources that the conditions read.
func needs(list []condition) (all sources) {
	for _, c := range list {
		all |= c.needs
	}
	return all
}

// firstProblem describes the first violated condition. In strict mode, an
// unresponsive agent is a violation too.
func firstProblem(list []condition, s *snapshot, strict bool) string {
	if strict && len(s.silent) > 0 && needs(list)&readViews != 0 {
		return "does not respond: " + s.silent[0]
	}
	for _, c := range list {
		if p := c.problem(s); p != "" {
			return p
		}
	}
	return ""
}

func (r *scenarioRun) now(ctx context.Context, st step) error {
	if p := firstProblem(st.conditions, r.observe(ctx, needs(st.conditions), r.since), true); p != "" {
		return r.unexpected(st, p)
	}
	return nil
}

// lasting checks the conditions continuously for the step's duration.
func (r *scenarioRun) lasting(ctx context.Context, st step) (string, error) {
	w := r.watch(ctx, st)
	err := wait.SleepErr(ctx, st.duration)
	detail := w.end()
	if ctx.Err() != nil {
		return detail, context.Cause(ctx)
	}
	return detail, err
}

func (r *scenarioRun) endWatches(ctx context.Context) error {
	var detail string
	for _, w := range r.watches {
		detail = w.end()
		r.report(ScenarioEvent{Line: w.step.line, Step: w.step.text, Done: true, Detail: detail, Took: time.Since(w.began), Err: seenBy(ctx, w)})
	}
	r.watches = nil
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return nil
}

// seenBy returns the failure of the run if it is this watch's.
func seenBy(ctx context.Context, w *watch) error {
	var seen *StepError
	if errors.As(context.Cause(ctx), &seen) && seen.Line == w.step.line {
		return seen
	}
	return nil
}

// end stops the run's background work.
func (r *scenarioRun) end(failed bool) error {
	for _, w := range r.watches {
		w.end()
	}
	if r.pending != nil {
		<-r.pending.done
	}
	err := r.stopChurn()
	for _, stop := range r.sending {
		_, stopErr := stop()
		err = errors.Join(err, stopErr)
	}
	if failed {
		return nil // this error takes precedence
	}
	return err
}

// within polls until each condition of the steps has held once. Deadlines count
// from the last action.
func (r *scenarioRun) within(ctx context.Context, steps []step) error {
	var waiting []*awaited
	for _, st := range steps {
		r.report(ScenarioEvent{Line: st.line, Step: st.text})
		waiting = append(waiting, &awaited{step: st, left: st.conditions})
	}
	for {
		next := time.Now().Add(kernelInterval)
		for _, what := range []sources{readMaps, readViews, readStatus} {
			if err := r.pollSource(ctx, waiting, what); err != nil {
				return err
			}
		}
		if allMet(waiting) {
			return nil
		}
		if err := wait.SleepErr(ctx, time.Until(next)); err != nil {
			return context.Cause(ctx)
		}
	}
}

// awaited is a step with conditions that have not held yet.
type awaited struct {
	step    step
	left    []condition
	problem string
	looked  map[sources]time.Time
}

func allMet(waiting []*awaited) bool {
	for _, a := range waiting {
		if len(a.left) > 0 {
			return false
		}
	}
	return true
}

// intervalOf returns a source's polling interval.
func intervalOf(what sources) time.Duration {
	switch {
	case what&readMaps != 0:
		return kernelInterval
	case what&readViews != 0:
		return viewInterval
	}
	return statusInterval
}

// pollSource polls one source if it is needed and due, and evaluates its conditions.
func (r *scenarioRun) pollSource(ctx context.Context, waiting []*awaited, what sources) error {
	var s *snapshot
	for _, a := range waiting {
		if needs(a.left)&what == 0 || time.Since(a.looked[what]) < intervalOf(what) {
			continue
		}
		if s == nil {
			s = r.observe(ctx, what, r.since)
		}
		if err := r.settle(ctx, a, what, s); err != nil {
			return err
		}
	}
	return nil
}

// settle removes the conditions that hold in a snapshot, and fails overdue steps.
func (r *scenarioRun) settle(ctx context.Context, a *awaited, what sources, s *snapshot) error {
	if a.looked == nil {
		a.looked = map[sources]time.Time{}
	}
	a.looked[what] = time.Now()
	took := s.at.Sub(r.since)
	most := r.scenario.bound(a.step.duration)
	if r.started {
		most += r.scenario.Setup.extraStartTime()
	}
	if took < 0 {
		return nil // it was seen before the last action
	}
	var left []condition
	for _, c := range a.left {
		if c.needs != what || took > most {
			left = append(left, c)
		} else if p := firstProblem([]condition{c}, s, true); p != "" {
			left = append(left, c)
			a.problem = p
		}
	}
	a.left = left
	event := ScenarioEvent{Line: a.step.line, Step: a.step.text, Done: true, Took: took}
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case len(left) == 0:
		event.Detail = fmt.Sprintf("after %.2f s", took.Seconds())
		r.report(event)
	case took > most:
		if a.problem == "" {
			a.problem = fmt.Sprintf("%q was not checked in time", left[0].text)
		}
		err := r.unexpected(a.step, fmt.Sprintf("after %v %s", most, a.problem))
		event.Err = err
		r.report(event)
		return err
	}
	return nil
}
