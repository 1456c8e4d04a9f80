package problems

import (
	"fmt"
	"strings"

	"causeway/internal/problem"
	"causeway/observe/api"
	"causeway/tunnel/transit"
)

// peerProblems has a problem for each reason why a peer is not connected.
func peerProblems(s *api.Status) (problems problem.List) {
	for i := range s.Peers {
		peer := &s.Peers[i]
		if peer.State == api.PeerLeft {
			continue // listed, but not a problem: the operator should disconnect it here too
		}

		if peer.State == api.PeerUnknown {
			problems = append(problems,
				problem.New(problem.Unknown, "the state of peer %s is unknown: %s", peer.Name, strings.Join(peer.Why, "; ")).
					About(problem.Cluster, peer.Name).
					Began(s.Started))
			continue
		}

		for _, why := range peer.Why {
			var cause problem.Cause
			switch {
			case why == peer.In.Problem && peer.In.Code == api.CodeEtcdUnreadable:
				cause = problem.EtcdDown(s.Cluster)
			case s.ExplainedByPath(peer, why):
				why = "its nodes do not respond through the tunnel"
			}

			problems = append(problems, problem.New(problem.Peer, "peer %s is %s: %s", peer.Name, peer.State, why).
				Reaching(peer.Name).
				About(problem.Cluster, peer.Name).
				Began(peer.StateSince).
				Because(cause))
		}
	}
	return problems
}

// transitProblems reports transit problems other than lost links, which are
// reported for their peers.
func transitProblems(s *api.Status) (problems problem.List) {
	if s.Transit == nil {
		return nil
	}
	if s.Transit.Error != "" {
		return problem.List{problem.New(problem.Transit, "transit: %s", s.Transit.Error)}
	}

	var silent []string
	for _, r := range s.Transit.Relays {
		if !r.Up {
			silent = append(silent, fmt.Sprintf("%s (%s)", r.Name, r.Address))
		}
	}
	if len(silent) > 0 && len(s.Transit.Peers) > 0 {
		problems = append(problems, problem.New(problem.TransitDegraded, "%d of %d transit nodes do not respond: %s",
			len(silent), len(s.Transit.Relays), strings.Join(silent, ", ")))
	}

	for _, p := range s.Transit.Peers {
		var uses string
		switch {
		case p.AvoidsUDP():
			uses = "TCP: " + p.Error
		case p.Reason == transit.ReasonTCPDown:
			uses = fmt.Sprintf("UDP, which lost %.0f%% of packets, because no TCP link works", 100*p.UDPLoss)
		case p.Up && p.Transport == transit.TCP && p.Error != "":
			uses = "TCP, which is slower than UDP: " + p.Error
		default:
			continue
		}
		problems = append(problems, problem.New(problem.TransitDegraded, "traffic to cluster %s uses %s", p.Cluster, uses).
			About(problem.Cluster, p.Cluster))
	}
	return problems.Degrading()
}
