package history

import (
	"maps"
	"slices"
	"time"

	"causeway/internal/wait"
	"causeway/lb"
	"causeway/observe/api"
)

// doubtTime is how long a Service is unknown after the last requests that failed. The node may
// never have a client of it again, so it is then judged like any Service without requests.
const doubtTime = 10 * time.Minute

// follower is told which Services a pass has examined.
type follower struct {
	touch func([]lb.Name)
	// firstPass belongs to Run.
	firstPass time.Time
	started   chan struct{}
}

// OnPass makes Run call touch with the Services for which [Recorder.Settled] may have
// changed. Call it before Run.
func (r *Recorder) OnPass(touch func([]lb.Name)) { r.follower.touch = touch }

// Started is closed once the conditions that the first pass has found have had the time to settle.
func (r *Recorder) Started() <-chan struct{} { return r.follower.started }

// examined returns the Services that the current pass may change. It needs r.mu.
func (r *Recorder) examined() []lb.Name {
	if r.follower.touch == nil {
		return nil
	}

	names := slices.Collect(maps.Keys(r.dirty))
	for k := range r.tracker.unsettled {
		if k.Service != "" {
			names = append(names, lb.ParseName(k.Service))
		}
	}
	return names
}

// passed tells the follower of a pass. busy is true while a subject has yet to settle.
func (f *follower) passed(names []lb.Name, busy bool) {
	if len(names) > 0 {
		f.touch(names)
	}

	if f.firstPass.IsZero() {
		f.firstPass = time.Now()
	}
	if !wait.IsClosed(f.started) && (!busy || time.Since(f.firstPass) > settleTime+passInterval) {
		close(f.started)
	}
}

// Settled returns a Service's condition, damped like the events. Its Kind is empty if the
// Service is not balanced between clusters. known is false while a change has yet to settle.
func (r *Recorder) Settled(name lb.Name) (e api.Event, known bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	k := key{Service: name.String()}
	s := r.tracker.subjects[k]
	_, unsettled := r.tracker.unsettled[k]

	switch {
	case s == nil && r.isGlobal(r.cfg.Tables.DB.ReadTxn(), name):
		// It has no backends and misses none, which is no event.
		return api.Event{Kind: api.EventServiceDown}, true
	case s == nil:
		return api.Event{}, true
	case s.inherited:
		// Only this node can withdraw what its proxy has found, and it cannot confirm it yet.
		byProxy := s.Current.ByProxy || r.doubts(s.Current)
		return api.Event{Kind: api.EventUnknown, ByProxy: byProxy}, byProxy
	case s.flapping:
		return api.Event{Kind: api.EventFlapping, ByProxy: s.Recorded.ByProxy || s.Current.ByProxy}, true
	case r.doubts(s.Current):
		return api.Event{Kind: api.EventUnknown, ByProxy: true}, !unsettled
	}
	return s.Current.Event, !unsettled
}

// doubts reports whether the tables show no trouble, but a proxy did until lately.
func (r *Recorder) doubts(c condition) bool {
	return len(c.Doubted) > 0 && !c.Trouble() && r.cfg.Now().Sub(c.At) < doubtTime
}
