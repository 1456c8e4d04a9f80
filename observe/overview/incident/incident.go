// Package incident orders an agent's status for someone on call: causes first, with the
// problems that follow from them folded under each. The CLI and the UI share it, so that they
// name the same cause. It does no I/O.
//
// This package is not a stable API.
package incident

import (
	"slices"
	"time"

	"causeway/internal/version"
	"causeway/observe/api"
)

// Incident is a node's status in the order in which someone on call needs it.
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
type Cause struct {
	// ID is that of an [api.Problem].
	ID string `json:"id"`
	// Title names the fault in a few words, such as "west is unreachable".
	Title string `json:"title"`
	// Detail has the evidence and the fix, if the title lacks them.
	Detail string `json:"detail,omitempty"`
	// Since is when it began, or zero if that is unknown.
	Since time.Time `json:"since,omitzero"`
	// Degraded is true if it does not affect [api.Status.OK].
	Degraded bool `json:"degraded,omitempty"`
	// LostCluster names the cluster that gossip has found unreachable, if that is the fault.
	LostCluster string `json:"-"`
	// Consequences are the reported problems that it explains.
	Consequences []api.Problem `json:"consequences,omitempty"`
	// Next has the arguments of the clustermesh command to run next.
	Next []string `json:"next,omitempty"`
}

// Titled reports whether Title is a summary, and not the whole message of a single problem.
func (c Cause) Titled() bool { return len(c.Consequences) > 0 }

// Of groups a status's problems by cause. A problem is folded under another only if
// both are about the same cluster, so that an unrelated one is never hidden.
func Of(s *api.Status) Incident {
	if version.IsPrevious(s.Version) {
		s = withCausesOf06(s)
	}

	t := triage{status: s, rest: slices.Clone(s.ProblemDetails)}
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
	t.others()

	slices.SortStableFunc(t.causes, func(a, b Cause) int {
		switch {
		case a.Degraded == b.Degraded:
			return 0
		case a.Degraded:
			return 1
		}
		return -1
	})
	return Incident{Causes: t.causes, Services: s.Services, MoreServices: s.MoreServices}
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
