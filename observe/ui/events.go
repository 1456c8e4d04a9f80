package ui

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"causeway/observe/api"
	"causeway/observe/flow"
)

const (
	// historyAge is how often the history is read. Each query reaches every node.
	historyAge = 2 * time.Second
	// sameMoment is how far apart the reports of one change can be. It is the clock
	// skew that a mesh tolerates.
	sameMoment = 30 * time.Second
	// maxAlike is the number of other subjects that a row names.
	maxAlike = 40
)

// timeline is the input of the template "timeline".
type timeline struct {
	// Rows has the latest first.
	Rows   []eventRow
	Hidden int
	// Command lists all events.
	Command string
	// Unavailable says why there is no history, and Gaps whose events are missing.
	Unavailable string
	Gaps        []string
}

// eventRow is one change, which several clusters may have seen in several subjects.
type eventRow struct {
	ID   string
	At   time.Time
	Tone tone
	// Subject followed by Rest is [api.Event.Describe].
	Subject subject
	Rest    string
	SeenBy  []clusterTag
	// Alike are the others to which the same happened, and MoreAlike counts the rest.
	Alike     []subject
	MoreAlike int
	// Mark is the row's number in a chart, or 0.
	Mark int

	// change is Rest without an outage's length, which differs between reports.
	change string
}

// subject is what an event is about. Only a Service has a Link.
type subject struct{ Name, Link string }

// histories returns each view's events of a period, without those of other Services if one is named.
func (s *server) histories(r *request, service string, since time.Duration) []result[*api.History] {
	q := api.HistoryQuery{Scope: flow.Mesh, Since: since, Service: service}
	return each(r.mesh.views, func(v view) result[*api.History] {
		return detail(s, r, v, []string{"history", service}, historyAge,
			func(ctx context.Context, c *api.Client) (*api.History, error) { return c.History(ctx, q) })
	})
}

// timeline merges the result of histories.
func (s *server) timeline(r *request, service string, since time.Duration, limit int) timeline {
	results := s.histories(r, service, since)
	events, gaps := r.mesh.mergeHistories(results)
	if service != "" { // The agents add the ServiceImport of that name, which has its own page.
		events = slices.DeleteFunc(events, func(e api.Event) bool { return e.Service != "" && e.Service != service })
	}

	t := timeline{Rows: r.mesh.eventRows(events), Gaps: gaps}
	slices.Reverse(t.Rows)
	t.Hidden = max(0, len(t.Rows)-limit)
	t.Rows = t.Rows[:len(t.Rows)-t.Hidden]

	if len(results) == 0 {
		t.Unavailable = "No agent is responding."
		return t
	}
	t.Command = r.mesh.command(r.mesh.views[0].cluster(), "events")
	if !slices.ContainsFunc(results, result[*api.History].loaded) {
		t.Unavailable = unavailable(results[0], "events")
		t.Gaps = nil
	}
	return t
}

// mergeHistories takes each cluster's events from its own agent, if that has responded.
func (m *mesh) mergeHistories(results []result[*api.History]) (events []api.Event, gaps []string) {
	var responded observers
	var missing []flow.NodeState
	for i, res := range results {
		if res.value != nil {
			responded = append(responded, m.views[i])
		}
		if res.err != nil {
			missing = append(missing, missingCluster(m.views[i], res.err))
		}
	}

	for i, res := range results {
		if res.value == nil {
			continue
		}
		missing = append(missing, responded.own(m.views[i], res.value.Missing)...)
		for _, e := range res.value.Events {
			if responded.speaksFor(m.views[i], e.Cluster+"/") {
				events = append(events, e)
			}
		}
	}

	slices.SortStableFunc(events, func(a, b api.Event) int { return a.At.Compare(b.At) })
	return events, m.describeMissing("The events that %s saw are missing: %s.", missing)
}

func missingCluster(v view, err error) flow.NodeState {
	return flow.NodeState{Node: v.cluster() + "/", Error: err.Error()}
}

// describeMissing returns a sentence for each reason. format takes the names and the reason.
func (m *mesh) describeMissing(format string, missing []flow.NodeState) (sentences []string) {
	const maxReasons = 3

	lost := m.lostClusters()
	var reasons []string
	names := map[string][]string{}
	for _, n := range missing {
		name := strings.TrimSuffix(n.Node, "/")
		reason := clip(200, n.Error)
		if lost[clusterOf(n.Node)] {
			reason = "the cluster is unreachable"
		}
		if names[reason] == nil {
			reasons = append(reasons, reason)
		}
		if !slices.Contains(names[reason], name) {
			names[reason] = append(names[reason], name)
		}
	}

	if len(reasons) > maxReasons {
		const various = "they did not respond"
		for _, reason := range reasons[maxReasons-1:] {
			names[various] = append(names[various], names[reason]...)
		}
		reasons = append(reasons[:maxReasons-1], various)
	}
	for _, reason := range reasons {
		sentences = append(sentences, fmt.Sprintf(format, some(names[reason]), reason))
	}
	return sentences
}

// eventRows keeps the events' order. A lost cluster takes one row for all the
// Services that fail over alike, so that they do not push out the cause.
func (m *mesh) eventRows(events []api.Event) []eventRow {
	var seen []eventRow
	bySubject := map[subject][]int{} // indexes of seen
	for _, e := range events {
		row := m.eventRow(e)
		if e.Trouble() {
			bySubject[row.Subject] = sinceRecovery(seen, bySubject[row.Subject])
		}
		i := slices.IndexFunc(bySubject[row.Subject], func(i int) bool {
			return seen[i].sameChange(row) && !slices.Contains(seen[i].SeenBy, row.SeenBy[0])
		})
		if i < 0 {
			bySubject[row.Subject] = append(bySubject[row.Subject], len(seen))
			seen = append(seen, row)
			continue
		}
		known := &seen[bySubject[row.Subject][i]]
		known.SeenBy = append(known.SeenBy, row.SeenBy[0])
		slices.SortFunc(known.SeenBy, func(a, b clusterTag) int { return strings.Compare(a.Name, b.Name) })
	}

	var rows []eventRow
	for _, row := range seen {
		i := slices.IndexFunc(rows, func(r eventRow) bool { return r.takes(row) })
		switch {
		case i < 0:
			rows = append(rows, row)
		case len(rows[i].Alike) < maxAlike:
			rows[i].Alike = append(rows[i].Alike, row.Subject)
		default:
			rows[i].MoreAlike++
		}
	}
	return rows
}

// sinceRecovery drops the indexes of the outages that a recovery follows. A new outage must not
// join the row of one, where it would seem to have ended.
func sinceRecovery(rows []eventRow, indexes []int) []int {
	for n, i := range slices.Backward(indexes) {
		if rows[i].Tone == good {
			return indexes[n:]
		}
	}
	return indexes
}

func (r eventRow) sameChange(o eventRow) bool {
	return r.change == o.change && r.At.Sub(o.At).Abs() <= sameMoment
}

// takes reports whether o can be listed in r as another subject.
func (r eventRow) takes(o eventRow) bool {
	return r.sameChange(o) && slices.Equal(r.SeenBy, o.SeenBy) && r.Subject != o.Subject && !slices.Contains(r.Alike, o.Subject)
}

func (m *mesh) eventRow(e api.Event) eventRow {
	row := eventRow{
		ID: elementID("event", e.At, e.Cluster, e.Subject(), e.Kind), At: e.At, Tone: eventTone(e),
		Subject: subject{Name: e.Subject()}, Rest: strings.TrimPrefix(e.Describe(), e.Subject()),
		SeenBy: []clusterTag{m.tag(e.Cluster)},
	}
	if e.Service != "" {
		row.Subject.Link = link("/service", "name", e.Subject())
	}

	e.Lasted = 0
	row.change = string(e.Kind) + strings.TrimPrefix(e.Describe(), e.Subject())
	return row
}

func eventTone(e api.Event) tone {
	switch e.Kind {
	case api.EventPeerReturned, api.EventNodeReturned, api.EventRecovered, api.EventEtcdReturned,
		api.EventCertificateRenewed:
		return good
	}

	switch {
	case e.Warns():
		return warn
	case e.Trouble():
		return bad
	}
	return info
}
