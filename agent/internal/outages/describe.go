package outages

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/internal/phrase"
	"causeway/internal/problem"
	"causeway/observe/api"
)

// maxMessages limits the messages that name pairs. One more counts the rest.
const maxMessages = 6

// group is the entries of the nodes that have lost the same nodes.
type group struct {
	api.Unreachable // the first
	others          []string
}

// Problems describes a list of [Monitor.List].
func Problems(list []api.Unreachable) (problems problem.List) {
	var groups []*group
	reporters := map[string]bool{}
	for _, u := range list {
		if u.Cause == "" {
			reporters[u.From] = true
		}
		i := slices.IndexFunc(groups, func(g *group) bool {
			return g.Cluster == u.Cluster && g.Count == u.Count && slices.Equal(g.Nodes, u.Nodes)
		})
		if i < 0 {
			groups = append(groups, &group{Unreachable: u})
			continue
		}
		groups[i].others = append(groups[i].others, u.From)
	}
	for _, g := range groups[:min(len(groups), maxMessages)] {
		detail := g.message(len(reporters) >= gossip.MaxReporters)
		problems = append(problems, problem.New(problem.Unreachable, "%s", detail).Reaching(g.Cluster).Began(g.Since))
	}
	if len(groups) > maxMessages {
		pairs := 0
		for _, g := range groups[maxMessages:] {
			pairs += g.Count * (1 + len(g.others))
		}
		problems = append(problems, problem.New(problem.Unreachable,
			"more pairs of nodes cannot reach each other (%d)", pairs).
			Fix("see .unreachable in clustermesh status -o json"))
	}
	return problems
}

// message describes the group. If capped is set, more nodes may be affected than
// have reported.
func (g *group) message(capped bool) string {
	since := g.Since.UTC().Format(time.DateTime) + " UTC"
	from := func(nodes []string) string {
		if capped {
			return "at least " + listNames(nodes, len(nodes))
		}
		return listNames(nodes, len(nodes))
	}
	if g.Cause == "" {
		uses := "it avoids"
		if len(g.others) > 0 {
			uses = "they avoid"
		}
		return fmt.Sprintf("%s cannot reach %s since %s, so %s the backends there; "+
			"for the cause, run clustermesh status on %s",
			from(append([]string{g.From}, g.others...)), g.targets(), since, uses, g.From)
	}
	text := fmt.Sprintf("%s cannot reach %s since %s, so it avoids the backends there; %s",
		g.From, g.targets(), since, g.Cause)
	if len(g.others) > 0 {
		text += "; also reported by " + from(g.others)
	}
	return text
}

// targets names the unreachable nodes.
func (g *group) targets() string {
	var names []string
	for _, node := range g.Nodes {
		names = append(names, g.Cluster+"/"+node)
	}
	listed := listNames(names, g.Count)
	switch {
	case len(names) == 0:
		return fmt.Sprintf("%d of the %d nodes of %s", g.Count, g.Total, g.Cluster)
	case g.Count == g.Total && g.Count > 1:
		return fmt.Sprintf("any node of %s (%s)", g.Cluster, listed)
	case g.Count > len(names):
		return fmt.Sprintf("%d of the %d nodes of %s (%s)", g.Count, g.Total, g.Cluster, listed)
	}
	return listed
}

// listNames lists the first few of count names, as in "a, b and 7 more".
func listNames(names []string, count int) string {
	names = names[:min(len(names), namedNodes)]
	switch last := len(names) - 1; {
	case count > len(names):
		return phrase.SomeOf(names, count)
	case last > 0:
		return strings.Join(names[:last], ", ") + " and " + names[last]
	}
	return strings.Join(names, "")
}
