package ui

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"causeway/lb/outcome"
)

const (
	// shownMessages and shownServiceProblems keep the clusters on the first screen.
	shownMessages        = 1
	maxMessages          = 50
	shownServiceProblems = 3
)

// health is the top of the overview.
type health struct {
	Tone            tone
	Title, Subtitle string
	// Lead is the problem that Title names, if an agent reports it. Services are then
	// those that are down or have failed over, and MoreServices counts the rest.
	Lead         *problemCard
	Services     []eventRow
	MoreServices int
	// Problems are those that Lead does not explain.
	Problems []*problemCard
	// silent are the sources whose failure is one of Lead's consequences.
	silent []*source
}

// problemCard holds all messages about one cause.
type problemCard struct {
	Key, ID, Title, Advice, Command, Link string
	Tone                                  tone
	Messages, More                        []problemMessage
	Omitted                               int
	// Since is zero if it is unknown.
	Since time.Time
	// Detail and SeenBy take the place of Messages if Title names the cause itself.
	Detail           string
	SeenBy           []clusterTag
	Consequences     []problemMessage
	MoreConsequences int
	// generic is set if Title only names a kind of problem.
	generic bool
	// subject is set if only flows show the problem, and denials if they show
	// nothing but denials.
	subject string
	denials bool
	// others is the number of problems for which the card stands, beyond one.
	others int
}

type problemMessage struct {
	From clusterTag
	Text string
}

func (m *mesh) health(clusters []clusterCard, services serviceTable, others ...*problemCard) health {
	var h health
	in := m.incident()
	if !m.stale {
		h.Lead = in.lead(m)
	}
	if h.Lead != nil {
		services = h.addTrouble(m, in, services)
		h.addSilentAgents(m)
	}

	causes := slices.DeleteFunc(in.causes, func(p *problemCard) bool { return p == h.Lead })
	h.Problems = slices.Concat(causes, others, m.serviceProblems(services))
	sortByTone(h.Problems)

	// A warning does not lead while something else is failing.
	if h.Lead != nil && len(h.Services) == 0 && len(h.Problems) > 0 && h.Problems[0].Tone < h.Lead.Tone {
		h.Problems = append(h.Problems, h.Lead)
		h.Lead = nil
		h.silent = nil
	}

	h.setTitle(m, clusters, services)
	return h
}

// ListsServices is false if the list would only repeat the title.
func (h health) ListsServices() bool {
	if len(h.Services) != 1 || h.MoreServices > 0 || len(h.Services[0].Alike) > 0 {
		return len(h.Services) > 0
	}
	return h.Services[0].Subject.Name+h.Services[0].Rest != h.Title
}

// sortByTone puts failures before warnings.
func sortByTone(problems []*problemCard) {
	slices.SortStableFunc(problems, func(a, b *problemCard) int { return cmp.Compare(a.Tone, b.Tone) }) // "bad" < "warn"
}

// setTitle says only that the clusters are up, and not that the mesh is healthy, if some flows
// or events are missing.
func (h *health) setTitle(m *mesh, clusters []clusterCard, services serviceTable) {
	nodes := 0
	alive := 0
	var failed []string
	degraded := false
	for _, c := range clusters {
		degraded = degraded || c.State == "degraded"
		nodes += c.Nodes
		alive += c.Alive
		if c.Tone == bad {
			failed = append(failed, fmt.Sprintf("%s is %s", c.Name, c.State))
		}
	}
	h.Subtitle = fmt.Sprintf("%s · %d of %s up · %s", plural(len(clusters), "cluster"), alive, plural(nodes, "node"), plural(services.Total, "global Service"))
	traffic := services.traffic
	switch {
	case traffic.unchecked != "":
		h.Subtitle += " · traffic is not checked: " + traffic.unchecked
	case len(services.uncheckedIn) > 0:
		h.Subtitle += " · traffic is not checked in " + some(services.uncheckedIn)
	case traffic.window > 0:
		h.Subtitle += " · traffic of the last " + period(traffic.window)
	}
	if len(m.peers.unknown) > 0 {
		h.Subtitle += " · no report from " + some(m.peers.unknown)
	}
	switch {
	case m.stale && len(m.views) == 0:
		h.Tone = idle
		h.Title = "No data yet"
		h.Subtitle = "Waiting for an agent."
	case m.stale:
		h.Tone = idle
		h.Title = "The state of the mesh is unknown"
		h.Subtitle = "Last known: " + h.Subtitle
	case h.Lead != nil && (!h.Lead.generic || len(failed) == 0):
		h.Tone = h.Lead.Tone
		h.Title = h.Lead.Title
		if len(h.Services) > 0 && h.Services[0].Tone == bad {
			h.Tone = bad
		}
	case len(failed) > 0:
		h.Tone, h.Title = bad, some(failed)
	case len(h.Problems) > 0 && !slices.ContainsFunc(h.Problems, func(p *problemCard) bool { return p.subject == "" }):
		h.Tone, h.Title = h.Problems[0].Tone, trafficTitle(h.Problems)
	case len(h.Problems) > 0 && h.Problems[0].Tone == bad:
		h.Tone, h.Title = bad, "The mesh has "+plural(countProblems(h.Problems), "problem")
	case len(h.Problems) > 0 || degraded || slices.ContainsFunc(m.all, func(v view) bool { return v.err != nil }):
		h.Tone = warn
		h.Title = "The mesh is degraded"
	case traffic.loading:
		h.Tone = idle
		h.Title = "The clusters are up"
	case traffic.unchecked != "" || len(services.uncheckedIn) > 0 || len(m.peers.unknown) > 0:
		h.Tone = info
		h.Title = "The clusters are up"
	default:
		h.Tone = good
		h.Title = "The mesh is healthy"
	}
}

func countProblems(cards []*problemCard) (n int) {
	for _, p := range cards {
		n += 1 + p.others
	}
	return n
}

// trafficTitle names the failures, or else the denials.
func trafficTitle(problems []*problemCard) string {
	var subjects []string
	for _, p := range problems {
		if p.denials == problems[0].denials && !slices.Contains(subjects, p.subject) {
			subjects = append(subjects, p.subject)
		}
	}
	if len(subjects) > 2 {
		subjects = []string{subjects[0], "others"}
	}
	if problems[0].denials {
		return "Traffic to " + strings.Join(subjects, " and ") + " is denied"
	}
	return "Traffic to " + strings.Join(subjects, " and ") + " is failing"
}

func (p *problemCard) add(message problemMessage) {
	switch {
	case len(p.Messages) < shownMessages:
		p.Messages = append(p.Messages, message)
	case len(p.More) < maxMessages:
		p.More = append(p.More, message)
	default:
		p.Omitted++
	}
}

// serviceProblems returns what agents report about Services, and then what flows show.
func (m *mesh) serviceProblems(t serviceTable) (all []*problemCard) {
	reported := map[string]bool{}
	for _, row := range t.failing {
		reported[row.Name] = true
	}
	for _, row := range t.failing[:min(len(t.failing), shownServiceProblems)] {
		all = append(all, &problemCard{
			Key: elementID("service", row.Name), Title: "Service " + row.Name, Tone: bad,
			Link: link("/service", "name", row.Name), Messages: []problemMessage{{Text: row.Problem}},
			Command: m.command(row.reporter, "troubleshoot", "service/"+row.Name),
		})
	}
	if more := len(t.failing) - len(all); more > 0 {
		all = append(all, &problemCard{
			Key: "more-services", Title: plural(more, "more Service") + " with problems", Tone: bad, Link: "/services",
			others: more - 1,
		})
	}
	failing := slices.DeleteFunc(t.traffic.failing(), func(d *demand) bool { return reported[d.service] || t.explained[d.target] })
	for i, d := range failing {
		p := m.trafficProblem(d, t.traffic.window)
		if i == shownServiceProblems && len(failing) > i+1 {
			return append(all, &problemCard{
				Key: "more-traffic", Title: plural(len(failing)-i, "more destination") + " with failures", Tone: p.Tone,
				Link: link("/flows", "failure", string(outcome.AnyFailure)), subject: "others", denials: p.denials,
				others: len(failing) - i - 1,
			})
		}
		all = append(all, p)
	}
	return all
}
