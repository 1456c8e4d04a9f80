package incident

import (
	"cmp"
	"slices"
	"time"

	"causeway/internal/problem"
	"causeway/observe/api"
)

// Limits of merged findings, which keep their size independent of the cluster's.
const (
	maxCausesOfKind = 20
	maxConsequences = 20
	maxServices     = 100
)

// Merge folds the findings of different nodes into one, which can be merged again. The
// result does not depend on their order, so every node computes the same.
func Merge(parts ...api.Findings) (all api.Findings) {
	parts = slices.Clone(parts)
	slices.SortFunc(parts, func(a, b api.Findings) int { return slices.Compare(a.Answered.Names, b.Answered.Names) })

	for _, f := range parts {
		all.Answered = all.Answered.And(f.Answered)
		all.Silent = append(all.Silent, f.Silent...)
		all.Older = append(all.Older, f.Older...)

		for _, p := range f.Acknowledged {
			if !slices.ContainsFunc(all.Acknowledged, func(known api.Problem) bool { return known.ID == p.ID }) {
				all.Acknowledged = append(all.Acknowledged, p)
			}
		}
	}
	slices.SortFunc(all.Silent, func(a, b api.SilentNode) int { return cmp.Compare(a.Node, b.Node) })
	slices.Sort(all.Older)

	all.Causes = mergeCauses(parts)
	all.Services, all.MoreServices = mergeServices(parts)
	all.Peers = mergePeers(parts)

	total := all.Answered.Count + len(all.Silent) + len(all.Older)
	all.Answered.All = all.Answered.Count == total
	for i := range all.Causes {
		by := &all.Causes[i].ReportedBy
		by.All = by.Count == total
	}
	return all
}

// causeKey is equal for the causes that are the same fault.
type causeKey struct {
	problem  problem.Key
	degraded bool
	// text is empty if the problem's key suffices. Messages often have a node's own numbers.
	text string
}

func problemKey(p api.Problem) problem.Key {
	return problem.Problem{ID: p.ID, Code: p.Code, Cluster: p.Cluster, Subject: p.Subject}.Key()
}

// ambiguousKeys returns the keys that any one node has for several problems.
func ambiguousKeys(parts []api.Findings) map[problem.Key]bool {
	ambiguous := map[problem.Key]bool{}
	for _, f := range parts {
		seen := map[problem.Key]bool{}
		for _, c := range f.Causes {
			key := problemKey(c.Problem)
			if seen[key] {
				ambiguous[key] = true
			}
			seen[key] = true
		}
	}
	return ambiguous
}

func mergeCauses(parts []api.Findings) (causes []Cause) {
	ambiguous := ambiguousKeys(parts)
	index := map[causeKey]int{}
	for _, f := range parts {
		seen := map[causeKey]bool{}
		for _, c := range f.Causes {
			key := causeKey{problem: problemKey(c.Problem), degraded: c.Degraded}
			if c.Problem.Subject == (problem.Subject{}) || ambiguous[key.problem] {
				key.text = c.ID + " " + c.Title
			}

			switch i, known := index[key]; {
			case seen[key]: // A node counts once.
			case known:
				causes[i] = fold(causes[i], c)
			default:
				index[key] = len(causes)
				causes = append(causes, c)
			}
			seen[key] = true
		}
	}

	causes = withoutHearsay(causes)
	slices.SortStableFunc(causes, func(a, b Cause) int {
		// A problem that names no cause is more likely to be a symptom.
		switch order := bySeverity(a, b); {
		case order != 0:
			return order
		case a.Titled() == b.Titled():
			return cmp.Compare(b.ReportedBy.Count, a.ReportedBy.Count)
		case a.Titled():
			return -1
		}
		return 1
	})
	return limitKinds(causes)
}

// fold adds other nodes' report of the same fault to a cause.
func fold(c, other Cause) Cause {
	// The node that a problem is about calls itself "this node", and the others name it.
	if c.ReportedBy.Count == 1 && c.Problem.Subject == (problem.Subject{Kind: problem.Node, Name: c.ReportedBy.Names[0]}) {
		c, other = other, c
	}

	c.ReportedBy = c.ReportedBy.And(other.ReportedBy)
	c.Since = earliest(c.Since, other.Since)
	if !c.Titled() {
		c.Problem.Since = c.Since
	}

	for _, p := range other.Consequences {
		same := func(known api.Problem) bool { return problemKey(known) == problemKey(p) }
		if len(c.Consequences) < maxConsequences && !slices.ContainsFunc(c.Consequences, same) {
			c.Consequences = append(slices.Clip(c.Consequences), p)
		}
	}
	return c
}

// earliest ignores a zero time, which stands for an unknown one.
func earliest(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}

// withoutHearsay drops the broken paths that nodes have only heard of through gossip, if a
// node that has lost a path to that cluster reports it with the evidence.
func withoutHearsay(causes []Cause) []Cause {
	firstHand := map[problem.Key]bool{}
	for _, c := range causes {
		for _, p := range c.Consequences {
			if p.ID == problem.Unreachable {
				firstHand[problemKey(p)] = true
			}
		}
	}
	return slices.DeleteFunc(causes, func(c Cause) bool { return !c.Titled() && firstHand[problemKey(c.Problem)] })
}

// limitKinds keeps the first causes of each ID and severity, and counts the others in the
// last of them.
func limitKinds(causes []Cause) (kept []Cause) {
	type kind struct {
		id       string
		degraded bool
	}
	total := map[kind]int{}
	for _, c := range causes {
		total[kind{c.ID, c.Degraded}]++
	}

	count := map[kind]int{}
	for _, c := range causes {
		k := kind{c.ID, c.Degraded}
		count[k]++
		switch {
		case count[k] < maxCausesOfKind || total[k] == maxCausesOfKind:
			kept = append(kept, c)
		case count[k] == maxCausesOfKind:
			more := problem.New(c.ID, "%d more problems of this kind", total[k]-maxCausesOfKind+1).
				Fix("see clustermesh status --node NODE")
			more.Degraded = c.Degraded
			kept = append(kept, CauseOf(api.ProblemOf(more)))
		}
	}
	return kept
}

// mergeServices keeps the worst state of each Service, and counts the Services left out.
func mergeServices(parts []api.Findings) (all []api.ServiceFinding, more int) {
	index := map[string]int{}
	total := 0
	for _, f := range parts {
		total = max(total, len(f.Services)+f.MoreServices)
		for _, s := range f.Services {
			switch i, known := index[s.Service]; {
			case !known:
				index[s.Service] = len(all)
				all = append(all, s)
			case s.Kind == all[i].Kind:
				by := all[i].ReportedBy.And(s.ReportedBy)
				if s.At.Before(all[i].At) {
					all[i] = s
				}
				all[i].ReportedBy = by
			case s.Kind == api.EventServiceDown:
				all[i] = s
			}
		}
	}

	slices.SortFunc(all, func(a, b api.ServiceFinding) int {
		return cmp.Or(cmp.Compare(len(a.To), len(b.To)), cmp.Compare(a.Service, b.Service))
	})
	total = max(total, len(all))
	all = all[:min(len(all), maxServices)]
	return all, total - len(all)
}

// mergePeers keeps the first account of each peer, unless it is "unknown" and another is not.
func mergePeers(parts []api.Findings) (all []api.PeerFinding) {
	for _, f := range parts {
		for _, p := range f.Peers {
			switch i := slices.IndexFunc(all, func(known api.PeerFinding) bool { return known.Name == p.Name }); {
			case i < 0:
				all = append(all, p)
			case all[i].State == api.PeerUnknown:
				all[i] = p
			}
		}
	}
	return all
}
