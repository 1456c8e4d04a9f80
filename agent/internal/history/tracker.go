package history

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"causeway/observe/api"
)

const (
	// settleTime is how long a condition must last to become an event. By then a dead
	// cluster is known as such, so that the event names the cause and not its first symptom.
	settleTime = 4 * time.Second
	// A subject flaps once it has changed flapBurst times more than once per quietTime. It
	// has settled when it has not changed for quietTime.
	flapBurst = 10
	quietTime = 2 * time.Minute
)

// key names a subject. With only Aspect, the subject is this cluster.
type key struct {
	Peer    string `json:"peer,omitempty"`
	Node    string `json:"node,omitempty"`
	Service string `json:"service,omitempty"`
	Aspect  string `json:"aspect,omitempty"`
	// Certificate is as in [api.Event].
	Certificate string `json:"certificate,omitempty"`
}

// The aspects of a cluster or node that change independently of its reachability.
const (
	aspectDrain   = "drain"
	aspectVersion = "version"
	aspectEtcd    = "etcd"
)

// condition is a subject's state, in the form of the event that leads to it.
type condition struct {
	api.Event
	// Baseline marks a condition that the subject has had since it was first seen.
	Baseline bool `json:"baseline,omitempty"`
	// Doubted lists the clusters of an outdated finding. The Event then has only what the
	// tables show, and the history says that the state is unknown.
	Doubted []string `json:"doubted,omitempty"`
}

// normal reports whether a subject that starts in this condition needs no event.
func (c condition) normal() bool {
	return !c.Trouble() && len(c.Lost) == 0 && c.Kind != api.EventDrained && c.Kind != api.EventUpgrading
}

// same ignores the reasons, which become more precise during an outage.
func (c condition) same(o condition) bool {
	return c.sameEvent(o.Event) && (len(c.Doubted) > 0) == (len(o.Doubted) > 0)
}

func (c condition) sameEvent(e api.Event) bool {
	return c.Kind == e.Kind && c.normal() == condition{Event: e}.normal() && slices.Equal(c.To, e.To)
}

// subject is what the tracker knows of one key.
type subject struct {
	Current condition `json:"current"`
	// Recorded is the condition that the journal ends with. Its Kind is empty if there is none.
	Recorded condition `json:"recorded,omitzero"`
	// Began is when the recorded trouble began, and Announced whether Kubernetes was told.
	Began     time.Time `json:"began,omitzero"`
	Announced bool      `json:"announced,omitempty"`

	// changed is when Current was first observed, and paidUntil when its changes will have
	// been forgiven, at one per quietTime.
	changed, paidUntil time.Time
	flapping           bool
	// inherited is set until this agent has observed a subject that the previous one saved.
	inherited bool
}

// change is a new event.
type change struct {
	api.Event
	// announce is set for the events of a Service that Kubernetes should have too.
	announce bool
}

// tracker turns observed conditions into events. It has no clock and no I/O.
type tracker struct {
	subjects map[key]*subject
	// unsettled has the subjects that may yet have an event, and troubled those whose current
	// condition is an outage. With them, no pass scans all subjects.
	unsettled, troubled map[key]struct{}
	// starting is set during an agent's first pass, which finds what began earlier.
	starting bool
}

func newTracker() *tracker {
	return &tracker{
		subjects: map[key]*subject{}, unsettled: map[key]struct{}{}, troubled: map[key]struct{}{}, starting: true,
	}
}

// observe notes a subject's condition. e.At is when that began, or zero for now.
func (t *tracker) observe(k key, e api.Event, now time.Time) {
	t.observeCondition(k, condition{Event: e}, now)
}

func (t *tracker) observeCondition(k key, next condition, now time.Time) {
	s := t.subjects[k]
	if s == nil {
		s = &subject{}
		t.subjects[k] = s
	}

	if next.same(s.Current) {
		next.At = s.Current.At
		next.Baseline = s.Current.Baseline
		next.Late = s.Current.Late
	} else {
		next.Baseline = s.Recorded.Kind == "" && next.normal()
		next.Late = next.Late || ((t.starting || s.inherited) && next.At.IsZero())
		next.At = cmp.Or(next.At, now).UTC().Truncate(time.Millisecond)
		s.count(now)
	}
	s.Current = next
	s.inherited = false

	// The end of this trouble is then the proxy's to report, although the tables began it.
	if next.ByProxy && next.same(s.Recorded) {
		s.Recorded.ByProxy = true
	}

	if s.flapping || !next.same(s.Recorded) {
		t.unsettled[k] = struct{}{}
	}
	delete(t.troubled, k)
	if next.Trouble() {
		t.troubled[k] = struct{}{}
	}
}

// count charges a change to the subject.
func (s *subject) count(now time.Time) {
	s.changed = now
	if s.paidUntil.Before(now) {
		s.paidUntil = now
	}
	s.paidUntil = s.paidUntil.Add(quietTime)
}

// forget drops a subject that no longer exists.
func (t *tracker) forget(k key) {
	delete(t.subjects, k)
	delete(t.unsettled, k)
	delete(t.troubled, k)
}

// due returns the events of the subjects that have settled, or have begun to flap. modified
// is also true if a subject has only got its baseline.
func (t *tracker) due(now time.Time) (changes []change, modified bool) {
	for _, k := range slices.SortedFunc(maps.Keys(t.unsettled), compareKeys) {
		s := t.subjects[k]
		stable := now.Sub(s.changed)

		switch {
		case !s.flapping && s.paidUntil.Sub(now) > flapBurst*quietTime:
			changes = append(changes, s.beginFlapping())
			modified = true
		case stable < settleTime && stable >= 0, s.flapping && stable < quietTime && stable >= 0:
			// It is too early. A clock that has been set back must not make it wait.
		default:
			if c, ok := s.settle(); ok {
				changes = append(changes, c)
			}
			delete(t.unsettled, k)
			modified = true
		}
	}
	return changes, modified
}

// compareKeys puts clusters before nodes, and those before Services: causes come first.
func compareKeys(a, b key) int {
	return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Node, b.Node), cmp.Compare(a.Peer, b.Peer),
		cmp.Compare(a.Certificate, b.Certificate), cmp.Compare(a.Aspect, b.Aspect))
}

func (s *subject) beginFlapping() change {
	e := s.Current.Event
	e.Kind = api.EventFlapping
	e.To = nil
	e.Lost = nil
	e.Reason = ""

	s.flapping = true
	s.Recorded = condition{Event: e}
	s.Began = time.Time{}
	s.Announced = true
	return change{Event: e, announce: e.Service != ""}
}

// settle records the current condition, and returns its event if it needs one.
func (s *subject) settle() (change, bool) {
	if s.flapping {
		s.flapping = false
		s.paidUntil = time.Time{}
	}
	was := s.Recorded
	is := s.Current
	if is.same(was) {
		return change{}, false
	}
	s.Recorded = is
	if is.Baseline {
		return change{}, false
	}

	if len(is.Doubted) > 0 {
		c := change{Event: s.unknown()}
		s.Began = time.Time{}
		return c, true
	}

	c := change{Event: is.Event}
	if !is.normal() {
		if was.normal() || s.Began.IsZero() {
			s.Began = is.At
		}
		// A Service that is down has the Event NoHealthyBackend.
		c.announce = is.Service != "" && is.Kind != api.EventServiceDown
		s.Announced = s.Announced || c.announce
		return c, true
	}

	doubted := len(was.Doubted) > 0
	if (doubted || !was.normal()) && is.Service != "" {
		c.announce = s.Announced
		c.ByProxy = was.ByProxy || doubted
		if slices.Equal(was.To, is.To) && !doubted {
			// Nothing has returned: the other clusters have stopped running it.
			c.Reason = "no other cluster is expected to serve it any more"
			s.Began = time.Time{}
		} else {
			c.Kind = api.EventRecovered
			c.Reason = ""
		}
	}
	if !s.Began.IsZero() && !is.Late && is.Certificate == "" {
		c.Lasted = seconds(is.At.Sub(s.Began))
	}
	s.Began = time.Time{}
	s.Announced = false
	return c, true
}

// unknown returns the event that says that a Service's trouble lasted until its current
// condition began, and that nothing is known beyond that.
func (s *subject) unknown() api.Event {
	is := s.Current
	e := api.Event{
		At: is.At, Kind: api.EventUnknown, Cluster: is.Cluster, Service: is.Service, Import: is.Import,
		Reason: "the proxy has reported neither failures nor successes since", ByProxy: true, Late: is.Late,
	}
	if !s.Began.IsZero() && !is.Late {
		e.Lasted = seconds(is.At.Sub(s.Began))
	}
	return e
}
