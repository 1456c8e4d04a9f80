package history

import (
	"cmp"
	"slices"
	"time"

	"causeway/observe/api"
)

// Each proxy speaks only for its node's clients, and a node without clients knows only the
// tables. So one node's word that a Service's trouble has ended is not yet the cluster's.

// span is a period in which a node's proxy saw a Service in trouble, or saw that end.
type span struct {
	node     string
	from, to time.Time
}

// endsTrouble reports whether an event closes a Service's failover or outage.
func endsTrouble(e api.Event) bool { return e.Kind == api.EventRecovered || e.Kind == api.EventUnknown }

// openTroubles returns the events with which this node's part in each trouble would end, if
// nothing more were heard of it. It needs r.mu.
func (r *Recorder) openTroubles() (open []api.Event) {
	until := map[key]time.Time{}
	for k := range r.tracker.unsettled {
		// Its end has yet to settle.
		if is := r.tracker.subjects[k].Current; !is.Late {
			until[k] = is.At
		}
	}
	for name, f := range r.findings {
		if k := (key{Service: name.String()}); f.witnessed.After(until[k]) {
			until[k] = f.witnessed
		}
	}

	for k, at := range until {
		s := r.tracker.subjects[k]
		if s == nil || !s.Recorded.ByProxy || !s.Recorded.Trouble() || len(open) == MaxEvents {
			continue
		}
		open = append(open, api.Event{
			At: at, Kind: api.EventUnknown, Service: k.Service, ByProxy: true,
			Lasted: seconds(at.Sub(cmp.Or(s.Began, s.Recorded.At))),
		})
	}
	return open
}

// spansOf returns the periods that the proxies vouch for, by Service.
func spansOf(all []NodeEvents) map[string][]span {
	spans := map[string][]span{}
	for _, t := range all {
		for _, e := range slices.Concat(t.Events, t.Open) {
			if e.ByProxy && endsTrouble(e) && !e.Late {
				spans[e.Service] = append(spans[e.Service], span{node: t.Node, from: beginning(e), to: e.At})
			}
		}
	}
	return spans
}

// beginning returns the start of the trouble that an event ends.
func beginning(e api.Event) time.Time { return e.At.Add(-time.Duration(e.Lasted) * time.Second) }

// outlasted reports whether another node's clients were still in trouble when a node saw
// the end.
func outlasted(e api.Event, node string, spans map[string][]span) bool {
	return endsTrouble(e) && slices.ContainsFunc(spans[e.Service], func(s span) bool {
		// Lasted is rounded, and a late end says only that it came before its date.
		return s.node != node && s.from.Before(e.At.Add(time.Second/2)) && s.to.After(e.At)
	})
}

// tidy makes one story of a subject's merged events, and returns those that add to it.
// complete is false if a node has not answered.
func tidy(story []*mergedEvent, complete bool) (kept []*mergedEvent) {
	var began time.Time
	for _, s := range story {
		e := &s.event
		if len(kept) > 0 && addsNothing(*e, kept[len(kept)-1].event) {
			continue
		}
		kept = append(kept, s)

		// The node that saw the end may have learned of the start late.
		if endsTrouble(*e) && e.ByProxy && e.Lasted > 0 && !began.IsZero() {
			e.Lasted = max(e.Lasted, seconds(e.At.Sub(began)))
		}
		switch {
		case !e.Trouble():
			began = time.Time{}
		case began.IsZero():
			began = e.At
		}
	}

	if last := &kept[len(kept)-1].event; !complete && last.ByProxy && last.Kind == api.EventRecovered {
		last.Reason = "not all nodes have confirmed it"
	}
	return kept
}

// addsNothing reports whether an event only says that one more node has learned of an end,
// or has lost track of a trouble that is over.
func addsNothing(e, previous api.Event) bool {
	switch e.Kind {
	case api.EventUnknown:
		return !previous.Trouble()
	case api.EventRecovered:
		return e.ByProxy && previous.Kind == api.EventRecovered && slices.Equal(e.To, previous.To)
	}
	return false
}

func seconds(d time.Duration) int64 { return max(0, int64(d.Round(time.Second).Seconds())) }
