package api

import (
	"time"

	"causeway/internal/problem"
)

// Problem is a [problem.Problem] as the API sends it, with its message.
type Problem struct {
	// ID is one of the constants of package problem. Unlike Message, it stays the same
	// across releases. Later releases may add IDs.
	ID      string `json:"id"`
	Message string `json:"message"`
	// Degraded is true for an impairment that does not affect Status.OK.
	Degraded bool `json:"degraded,omitempty"`
	// Code tells some problems with the same ID apart, such as [problem.CodeForwardDropIPv4].
	Code string `json:"code,omitempty"`
	// Cluster is set if the problem is about reaching that cluster, its nodes or its etcd.
	Cluster string `json:"cluster,omitempty"`
	// Subject is the thing that has the problem, unless that is the node as a whole.
	Subject problem.Subject `json:"subject,omitzero"`
	// Since is when the problem began, if that is known.
	Since time.Time `json:"since,omitzero"`
	// Cause is the fault from which it follows, if that is known.
	Cause problem.Cause `json:"cause,omitzero"`
}

// ProblemOf makes a problem's message.
func ProblemOf(p problem.Problem) Problem {
	return Problem{
		ID: p.ID, Message: p.Message(), Degraded: p.Degraded, Code: p.Code, Cluster: p.Cluster,
		Subject: p.Subject, Since: p.Since, Cause: p.Cause,
	}
}

// AddProblems appends to ProblemDetails, and to Problems or Degraded.
func (s *Status) AddProblems(problems ...Problem) {
	for _, p := range problems {
		if p.Degraded {
			s.Degraded = append(s.Degraded, p.Message)
		} else {
			s.Problems = append(s.Problems, p.Message)
		}
		s.ProblemDetails = append(s.ProblemDetails, p)
	}
}

// ExplainedByPath reports whether one of a peer's reasons only repeats an entry of
// Unreachable. Its problem is then shortened.
func (s *Status) ExplainedByPath(peer *Peer, why string) bool {
	return why == peer.Out.Problem && peer.Out.Silent() && s.OwnUnreachable(peer.Name).Count > 0
}

// OwnUnreachable returns the reporting node's own finding on the nodes of a cluster. Its
// Count is 0 if there is none.
func (s *Status) OwnUnreachable(cluster string) Unreachable {
	for _, u := range s.Unreachable {
		if u.Cluster == cluster && u.From == s.Cluster+"/"+s.Node {
			return u
		}
	}
	return Unreachable{}
}
