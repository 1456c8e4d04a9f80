package peering

import (
	"context"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/gossipkeys"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/wait/rtt"
)

// Report is an agent's view of a peer connection, sent to the peer for display.
type Report struct {
	At time.Time // by the reporting node's clock
	// Node identifies the reporting node and its cluster.
	Node identity.NodeName
	// Problems lists the connection problems that the node sees, one sentence
	// each.
	Problems []string
	// Code is the agent API's code for the first of Problems, if it has one.
	Code string
	// RTT is the round-trip time of the latest probe between the two pod
	// networks, or 0 if there was no recent response. Last is the time since
	// that response, and Loss is the percentage of recent probes lost. MTU is
	// the path MTU for pod packets.
	RTT  time.Duration
	Last time.Duration
	Loss float64
	MTU  int
	// State is the requesting cluster's state in the reporting cluster's
	// records.
	State records.State
	// GossipKeys has the fingerprints of the node's gossip keys, primary key first.
	GossipKeys []string
	// Transport is the current transport to a transit peer. It is not sent to
	// the peer.
	Transport string
}

// Ask requests a peer's view of the connection. It returns ErrLeft if the peer
// has disconnected this cluster.
func (s *Service) Ask(ctx context.Context, peer records.Peer) (report Report, err error) {
	ctx, cancel := s.network.WithTimeout(ctx, peer.Name(), requestTimeout, rtt.Request)
	defer cancel()
	err = s.client.RequestNode(ctx, peer, func(l *rpc.Link) error {
		r, err := l.Report(ctx, &rpc.ReportRequest{})
		if err != nil {
			return err
		}
		report = parseReport(peer.Name(), r)
		return nil
	})
	return report, err
}

// parseReport bounds a peer's values. JSON cannot encode NaN or every year, so
// either would fail the whole status.
func parseReport(cluster string, r *rpc.ReportResponse) Report {
	report := Report{
		Node: identity.NodeName{Cluster: cluster, Node: nodelink.Sanitize(r.GetNode())},
		RTT:  max(0, time.Duration(r.GetRtt())), Last: max(0, time.Duration(r.GetLast())),
		MTU: int(min(1<<16, max(0, r.GetMtu()))), State: records.State(nodelink.Sanitize(r.GetState())),
	}
	for _, key := range r.GetGossipKeys()[:min(len(r.GetGossipKeys()), gossipkeys.MaxKeys)] {
		report.GossipKeys = append(report.GossipKeys, nodelink.Sanitize(key))
	}
	for _, problem := range r.GetProblems()[:min(len(r.GetProblems()), 16)] {
		report.Problems = append(report.Problems, nodelink.Sanitize(problem))
	}
	report.Code = nodelink.Sanitize(r.GetCode())
	if at := time.UnixMilli(r.GetAt()).UTC(); 0 < at.Year() && at.Year() < 3000 {
		report.At = at
	}
	if loss := r.GetLoss(); loss > 0 {
		report.Loss = min(100, loss)
	}
	return report
}
