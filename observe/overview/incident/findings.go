package incident

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"causeway/internal/phrase"
	"causeway/internal/problem"
	"causeway/internal/version"
	"causeway/observe/api"
)

// This file converts between a status and [api.Findings]. Each node finds its own causes,
// because that takes its view of all other nodes, which is too large to send.

// namedOlder limits the nodes of the previous release that a message names.
const namedOlder = 3

// FindingsOf returns a node's part of its cluster's status.
func FindingsOf(s *api.Status) api.Findings {
	self := api.OneNode(s.Cluster + "/" + s.Node)
	f := api.Findings{
		Answered: self, Causes: causesOf(s, true), Acknowledged: s.Acknowledged, MoreServices: s.MoreServices,
	}
	for i := range f.Causes {
		f.Causes[i].ReportedBy = self
	}

	for _, e := range s.Services {
		f.Services = append(f.Services, api.ServiceFinding{Event: e, ReportedBy: self})
	}
	for _, p := range s.Peers {
		if p.State != api.PeerConnected {
			f.Peers = append(f.Peers, api.PeerFinding{Name: p.Name, State: p.State, Why: p.Why, StateSince: p.StateSince})
		}
	}
	return f
}

// ForCluster returns a copy of a node's status whose verdict, problems, troubled Services
// and states of peers are those of the cluster. The other fields still describe the node.
func ForCluster(node *api.Status, f api.Findings) *api.Status {
	s := *node
	s.Findings = &f
	s.Acknowledged = f.Acknowledged

	s.Problems = []string{}
	s.Degraded = nil
	s.ProblemDetails = nil
	for _, cause := range clusterCauses(&f) {
		for _, p := range cause.Problems() {
			p.Message += cause.ReportedBy.Suffix()
			s.AddProblems(p)
		}
	}
	s.OK = len(s.Problems) == 0

	s.Services = nil
	s.MoreServices = f.MoreServices
	for _, found := range f.Services {
		e := found.Event
		if found.ReportedBy.Count < f.Answered.Count {
			e.OnlyAt = found.ReportedBy.String()
			e.Message = e.Describe()
		}
		s.Services = append(s.Services, e)
	}

	s.Peers = slices.Clone(s.Peers)
	for _, found := range f.Peers {
		if i := slices.IndexFunc(s.Peers, func(p api.Peer) bool { return p.Name == found.Name }); i >= 0 {
			s.Peers[i].State = found.State
			s.Peers[i].Why = found.Why
			s.Peers[i].StateSince = found.StateSince
		}
	}
	return &s
}

// clusterCauses returns the causes that nodes report, and one for the nodes that do not.
func clusterCauses(f *api.Findings) []Cause {
	causes := slices.Clone(f.Causes)

	if len(f.Silent) > 0 {
		first := f.Silent[0]
		text := fmt.Sprintf("the state of %s is unknown: %s", first.Node, first.Error)
		if len(f.Silent) > 1 {
			text = fmt.Sprintf("the state of %s is unknown; %s: %s", f.SilentNames(), first.Node, first.Error)
		}
		causes = append(causes, CauseOf(api.Problem{ID: problem.Unknown, Message: text}))
	}

	// A rolling upgrade must not fail a health check.
	if len(f.Older) > 0 {
		causes = append(causes, CauseOf(api.Problem{
			ID: problem.Unknown, Degraded: true,
			Message: fmt.Sprintf("this leaves out the nodes that run %s, which only clustermesh status asks: %s",
				version.Previous, phrase.Some(f.Older, namedOlder)),
		}))
	}

	slices.SortStableFunc(causes, bySeverity)
	return causes
}

// bySeverity orders failures first, then what is unknown, and then impairments.
func bySeverity(a, b Cause) int {
	rank := func(c Cause) int {
		switch {
		case c.Degraded:
			return 2
		case c.ID == problem.Unknown:
			return 1
		}
		return 0
	}
	return cmp.Compare(rank(a), rank(b))
}

// CauseOf makes a problem its own cause.
func CauseOf(p api.Problem) Cause {
	c := Cause{ID: p.ID, Title: p.Message, Since: p.Since, Degraded: p.Degraded, Problem: p}

	// The next command must tell more than the status does.
	if command := strings.Fields(problem.KindOf(p.ID).Command); command[0] != "status" {
		c.Next = command
	}
	return c
}
