package history

import (
	"slices"
	"strings"
	"time"

	"causeway/observe/api"
)

// sameWithin is how far apart two nodes may date one change. It covers their clocks.
const sameWithin = 30 * time.Second

// NodeEvents is one node's events.
// A query merges those of five nodes per cluster and of every node's proxy, each dated by its
// node's clock. A recovery shows once it has reached the last node whose requests failed.
type NodeEvents struct {
	Node   string
	Events []api.Event
	// Open has an event of the kind unknown for each Service that its proxy has in trouble.
	// It tells for how long that has lasted so far, and is not part of the history.
	Open []api.Event
	// Silent means that the node has not answered. The other fields are then empty.
	Silent bool
	// Complete is the time since which Events lacks nothing that the node saw. It is zero if
	// the node was asked only for the events of its proxy.
	Complete time.Time
}

// mergedEvent is an event, and the nodes that saw it.
type mergedEvent struct {
	event api.Event
	nodes []string
}

// Merge combines the events of one cluster's nodes, so that each change appears once,
// at the earliest time. It returns at most MaxEvents, oldest first.
func Merge(all []NodeEvents, now time.Time) []api.Event {
	spans := spansOf(all)
	var reports []mergedEvent
	for _, t := range all {
		for _, e := range t.Events {
			if !outlasted(e, t.Node, spans) {
				reports = append(reports, mergedEvent{e, []string{t.Node}})
			}
		}
	}
	slices.SortStableFunc(reports, func(a, b mergedEvent) int { return a.event.At.Compare(b.event.At) })

	var merged []*mergedEvent
	bySubject := map[key][]*mergedEvent{}
	for i := range reports {
		report := &reports[i]
		k := keyOf(reports[i].event)
		if known := findSame(bySubject[k], report); known != nil {
			known.nodes = append(known.nodes, report.nodes...)
			continue
		}
		merged = append(merged, report)
		bySubject[k] = append(bySubject[k], report)
	}

	told := map[*mergedEvent]bool{}
	complete := !slices.ContainsFunc(all, func(t NodeEvents) bool { return t.Silent })
	for _, story := range bySubject {
		for _, s := range tidy(story, complete) {
			told[s] = true
		}
	}

	var kept journal
	for _, s := range merged {
		if !told[s] {
			continue
		}

		// The others may be about to record a change that has only just settled.
		if len(s.nodes) == 1 && now.Sub(s.event.At) > 3*settleTime && missedByOthers(all, s) {
			s.event.OnlyAt = s.nodes[0]
		}
		kept.add(s.event)
	}
	return kept.since(time.Time{})
}

func keyOf(e api.Event) key {
	k := key{Peer: e.Peer, Node: e.Node, Service: e.Service, Certificate: e.Certificate}
	switch e.Kind {
	case api.EventDrained, api.EventUndrained:
		k.Aspect = aspectDrain
	case api.EventUpgrading, api.EventUpgraded:
		k.Aspect = aspectVersion
	case api.EventEtcdLost, api.EventEtcdReturned:
		k.Aspect = aspectEtcd
	}
	return k
}

// findSame returns the earlier event of a subject that a report repeats, or nil.
func findSame(earlier []*mergedEvent, report *mergedEvent) *mergedEvent {
	e := report.event
	repeats := func(s *mergedEvent) bool {
		return s.event.Kind == e.Kind && slices.Equal(s.event.To, e.To) && !slices.Contains(s.nodes, report.nodes[0])
	}

	// The first match pairs up the nodes' reports of a subject that changes often.
	recent := len(earlier)
	for recent > 0 && e.At.Sub(earlier[recent-1].event.At) <= sameWithin {
		recent--
	}
	if i := slices.IndexFunc(earlier[recent:], repeats); i >= 0 {
		return earlier[recent+i]
	}

	// A node that has just started, or that had no requests, learns of a change later.
	if last := len(earlier) - 1; last >= 0 && repeats(earlier[last]) {
		if e.Late || e.ByProxy || len(earlier[last].nodes) > 1 {
			return earlier[last]
		}
	}
	return nil
}

// missedByOthers reports whether a node that was running did not see the change. Then the
// fault may be with the one that did.
func missedByOthers(all []NodeEvents, s *mergedEvent) bool {
	// An agent that had only just started was not yet recording.
	started := s.event.At.Add(-sameWithin)
	return !s.event.Late && !s.event.ByProxy && slices.ContainsFunc(all, func(t NodeEvents) bool {
		return t.Node != s.nodes[0] && !t.Complete.IsZero() && t.Complete.Before(started)
	})
}

// Concerns reports whether an event belongs in the history of a Service, given as
// NAMESPACE/NAME. The name of a ServiceImport selects it with or without its suffix.
func Concerns(e api.Event, service string) bool {
	if service == "" || e.Service == "" || e.Service == service {
		return true
	}
	return e.Import != "" && strings.TrimSuffix(e.Subject(), ".clusterset") == strings.TrimSuffix(service, ".clusterset")
}
