// Package incident orders an agent's status for someone on call: causes first, with the
// problems that follow from them folded under each. The CLI and the UI share it, so that they
// name the same cause. It also merges the causes of a cluster's nodes. It does no I/O.
//
// This package is not a stable API.
package incident

import (
	"slices"

	"causeway/internal/problem"
	"causeway/internal/version"
	"causeway/observe/api"
)

// Incident is a status in the order in which someone on call needs it.
type Incident struct {
	// Causes are independent of each other, and the most serious comes first. It is
	// empty if nothing is wrong.
	Causes []Cause `json:"causes,omitempty"`
	// Services has the last event of each Service that is down or has failed over, in
	// that order. MoreServices counts those that the agent left out.
	Services     []api.Event `json:"services,omitempty"`
	MoreServices int         `json:"moreServices,omitempty"`
}

// Cause is a fault, with the problems that follow from it.
type Cause = api.Cause

// Of groups the problems of a node's or a cluster's status by cause.
func Of(s *api.Status) Incident {
	found := Incident{Services: s.Services, MoreServices: s.MoreServices}
	if s.Findings != nil {
		found.Causes = clusterCauses(s.Findings)
	} else {
		found.Causes = causesOf(s, false)
	}
	return found
}

// causesOf returns a node's causes. A problem is folded under another only if both are about
// the same cluster, so that an unrelated one is never hidden.
func causesOf(s *api.Status, forCluster bool) []Cause {
	if version.IsPrevious(s.Version) {
		s = withCausesOf06(s)
	}

	t := triage{status: s, forCluster: forCluster, rest: slices.Clone(s.ProblemDetails)}
	t.cutOff()
	for i := range s.Peers {
		t.lostPeer(&s.Peers[i])
	}
	t.brokenPaths()
	t.deadNodes()
	t.localEtcd()
	for i := range s.Peers {
		t.troubledPeer(&s.Peers[i])
	}
	for _, p := range t.rest {
		t.causes = append(t.causes, CauseOf(p))
	}

	slices.SortStableFunc(t.causes, bySeverity)
	return t.causes
}

// IsUnknown reports whether a missing answer is all that keeps the status from being OK.
func (i Incident) IsUnknown() bool {
	return len(i.Causes) > 0 && i.Causes[0].ID == problem.Unknown && !i.Causes[0].Degraded
}

// Next returns the arguments of the one clustermesh command to run next, or nil.
func (i Incident) Next() []string {
	serious := len(i.Causes) > 0 && !i.Causes[0].Degraded
	switch {
	case serious && len(i.Causes[0].Next) > 0:
		return i.Causes[0].Next
	case len(i.Services) > 0:
		return []string{"troubleshoot", "service/" + i.Services[0].Subject()}
	case len(i.Causes) > 0:
		return i.Causes[0].Next
	}
	return nil
}
