package ui

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"causeway/internal/problem"
	"causeway/observe/api"
	"causeway/observe/overview/incident"
)

// troubleRows is the number of rows of Services that are shown under the cause.
const troubleRows = 8

// outage is what the queried clusters report together, in the order in which
// someone on call needs it.
type outage struct {
	// causes has the most serious first.
	causes []*problemCard
	// services are down or have failed over, in that order. moreServices counts those
	// that the agents left out.
	services     []api.Event
	moreServices int
}

// incident merges the causes that have the same title.
func (m *mesh) incident() (in outage) {
	byTitle := map[string]*problemCard{}
	for _, v := range m.views {
		reported := incident.Of(v.status)
		in.moreServices = max(in.moreServices, reported.MoreServices)

		for _, cause := range reported.Causes {
			p := m.causeProblem(v, &cause)
			if byTitle[p.Title] == nil {
				byTitle[p.Title] = p
				in.causes = append(in.causes, p)
			}
			byTitle[p.Title].addReport(m.tag(v.cluster()), cause)
		}
	}

	in.causes = append(in.causes, m.linkCauses()...)
	sortByTone(in.causes)
	in.services = m.troubledServices()
	return in
}

// troubledServices returns the Services that are down for any cluster's clients, and then those
// that have failed over.
func (m *mesh) troubledServices() (all []api.Event) {
	for _, v := range m.views {
		all = append(all, v.status.Services...)
	}
	return sortTroubled(append(all, m.peers.services...))
}

func sortTroubled(all []api.Event) []api.Event {
	slices.SortStableFunc(all, func(a, b api.Event) int {
		return cmp.Or(cmp.Compare(eventTone(a), eventTone(b)), cmp.Compare(a.Subject(), b.Subject()))
	})
	return all
}

// causeProblem gives a cause that is only a problem's message the title of its kind, and
// makes the message its Detail.
func (m *mesh) causeProblem(v view, cause *incident.Cause) *problemCard {
	kind := problem.KindOf(cause.ID)
	p := &problemCard{ID: cause.ID, Title: cause.Title, Tone: warn}
	if !cause.Titled() {
		p.Title = kind.Title
		p.Advice = kind.Advice
		p.generic = true
		cause.Detail = cause.Title
	}
	cause.Detail = strings.TrimSpace(cause.Detail + cause.ReportedBy.Suffix())

	next := cause.Next
	if len(next) == 0 {
		next = strings.Fields(kind.Command)
	}
	p.Key, p.Command = elementID("problem", p.Title), m.command(v.cluster(), next...)
	return p
}

// addReport adds one cluster's report of the cause.
func (p *problemCard) addReport(from clusterTag, cause incident.Cause) {
	if !cause.Degraded && cause.ID != problem.Unknown {
		p.Tone = bad
	}
	if p.Since.IsZero() || (!cause.Since.IsZero() && cause.Since.Before(p.Since)) {
		p.Since = cause.Since
	}
	switch {
	case p.generic:
		p.add(problemMessage{from, cause.Detail})
	case p.Detail == "": // The clusters' accounts differ little, and the consequences have each.
		p.Detail = cause.Detail
	}
	if !p.generic && !slices.Contains(p.SeenBy, from) {
		p.SeenBy = append(p.SeenBy, from)
	}
	for _, consequence := range cause.Consequences {
		p.addConsequence(problemMessage{from, consequence.Message})
	}
}

func (p *problemCard) addConsequence(message problemMessage) {
	switch {
	case slices.Contains(p.Consequences, message):
	case len(p.Consequences) < maxMessages:
		p.Consequences = append(p.Consequences, message)
	default:
		p.MoreConsequences++
	}
}

// nodeDown is the ID of a cause that is reported only if it has cost a Service its backends.
const nodeDown = "node-down"

// lead returns the problem to start with, or nil if the agents report none. A troubled
// Service comes before a cause that only degrades the mesh, and may be unrelated.
func (in outage) lead(m *mesh) *problemCard {
	for _, cause := range in.causes {
		if cause.Tone == bad || cause.ID == nodeDown {
			return cause
		}
	}
	switch {
	case len(in.services) > 0:
	case len(in.causes) > 0:
		return in.causes[0]
	default:
		return nil
	}

	first := in.services[0]
	p := &problemCard{
		Title: first.Describe(), Tone: eventTone(first), Since: first.At,
		Link:    link("/service", "name", first.Subject()),
		Command: m.command(first.Cluster, "troubleshoot", "service/"+first.Subject()),
	}
	if title := in.countServices(); title != "" {
		p.Title = title
		p.Link = "/services"
		p.Since = time.Time{} // Each row has its own.
	}
	return p
}

// countServices returns a title for several troubled Services, or "" for one.
func (in outage) countServices() string {
	worst := map[string]tone{}
	for _, e := range in.services {
		worst[e.Subject()] = cmp.Or(worst[e.Subject()], eventTone(e))
	}
	counts := map[tone]int{}
	for _, t := range worst {
		counts[t]++
	}

	// Agents leave out the Services that have failed over before those that are down.
	switch n := len(worst) + in.moreServices; {
	case n == 1:
		return ""
	case counts[bad] == n:
		return fmt.Sprintf("%d Services are down", n)
	case counts[bad] == 0:
		return fmt.Sprintf("%d Services have failed over", n)
	default:
		return fmt.Sprintf("%d Services are down or have failed over", n)
	}
}

// addTrouble lists the troubled Services under the lead. It returns the table without
// the problems that this explains, which become the lead's consequences.
func (h *health) addTrouble(m *mesh, in outage, t serviceTable) serviceTable {
	h.Services = m.eventRows(in.services)
	h.MoreServices = in.moreServices
	troubled := map[string]bool{}
	for _, e := range in.services {
		troubled[e.Subject()] = true
	}

	lost := m.lostClusters()
	var unexplained []serviceRow
	for _, row := range t.failing {
		switch {
		case troubled[row.Name]:
		case m.lostBackends(row, lost):
			// Its event is yet to come or was left out.
			troubled[row.Name] = true
			h.MoreServices = max(0, h.MoreServices-1)
			h.Services = append(h.Services, eventRow{
				Tone: bad, Subject: subject{row.Name, link("/service", "name", row.Name)}, Rest: ": " + row.Problem,
			})
			continue
		default:
			unexplained = append(unexplained, row)
			continue
		}
		h.Lead.addConsequence(problemMessage{m.tag(row.reporter), row.Name + ": " + row.Problem})
	}
	t.failing = unexplained

	slices.SortStableFunc(h.Services, func(a, b eventRow) int { return cmp.Compare(a.Tone, b.Tone) })
	shown := min(len(h.Services), troubleRows)
	for _, row := range h.Services[shown:] {
		h.MoreServices += 1 + len(row.Alike) + row.MoreAlike
	}
	h.Services = h.Services[:shown]

	t.explained = map[target]bool{}
	for _, d := range t.traffic.failing() {
		if troubled[d.service] || d.failsMostlyAt(lost) {
			t.explained[d.target] = true
			p := m.trafficProblem(d, t.traffic.window)
			h.Lead.addConsequence(problemMessage{Text: p.Title + ". " + p.Messages[0].Text})
		}
	}
	return t
}

// lostBackends reports whether a Service has backends in a lost cluster.
func (m *mesh) lostBackends(row serviceRow, lost map[string]bool) bool {
	for i, c := range m.clusters {
		if lost[c.Name] && row.Cells[i].All > 0 {
			return true
		}
	}
	return false
}

// addSilentAgents makes a consequence of each agent whose cluster its peers have lost.
func (h *health) addSilentAgents(m *mesh) {
	lost := m.lostClusters()
	for _, v := range m.all {
		name := v.source.agents[v.source.current.Load()].Name
		cluster := clusterOf(name) // Of an agent that never responded, only the name is known.
		if v.status != nil {
			cluster = v.cluster()
		}
		if v.err != nil && lost[cluster] {
			h.silent = append(h.silent, v.source)
			h.Lead.addConsequence(problemMessage{Text: "The agent " + name + " is not responding: " + v.err.Error()})
		}
	}
}
