package fanout

import (
	"context"
	"slices"
	"time"

	"causeway/observe/flow"
)

const (
	// maxPendingSeries is the number of series that are merged at once.
	maxPendingSeries = 256
	// maxPoints allows for nodes whose clocks differ.
	maxPoints = int((flow.MaxWindow+2*maxAhead)/flow.SeriesStep) + 1
)

// ServiceGraph implements [flow.Observer]. Of a peer, it has the traffic that
// the peer's clients have sent to this cluster.
func (m *Mesh) ServiceGraph(ctx context.Context, scope flow.Scope, service string) (flow.Graph, error) {
	if err := flow.CheckService(service); err != nil {
		return flow.Graph{}, err
	}
	s, err := m.summarize(ctx, scope, request{Operation: graph, Service: service})
	if err != nil {
		return flow.Graph{}, err
	}

	g := s.graph
	g.Series = slices.Clone(g.Series)
	for _, n := range s.nodes {
		switch {
		case n.Error != "":
			g.Missing = append(g.Missing, n)
		case time.Since(n.Started) < flow.MaxWindow:
			g.Restarted = append(g.Restarted, n)
		}
	}
	return g, nil
}

// serviceGraph returns the traffic to the peer's backends, of the edges that its graph has.
func (v *view) serviceGraph(store *flow.Store, service string) flow.Graph {
	if v == nil {
		return store.ServiceGraphView(service, func(flow.EdgeKey) bool { return true })
	}

	exposed := v.exposure()
	g := store.ServiceGraphView(service, func(k flow.EdgeKey) bool {
		ours := k.From.Cluster == v.self.Name || k.From.Cluster == "" // An external client has no cluster.
		return ours && k.To.Cluster == v.peer.Name && exposed.showsEdge(&flow.Edge{EdgeKey: k}, k.From)
	})
	return flow.Graph{Window: g.Window, Series: g.Series, Restarted: g.Restarted}
}

// acceptSeries takes the one series that a peer can know: from its clients to this cluster.
func (v *validator) acceptSeries(s flow.Series) error {
	if v.hasSeries || len(s.Points) > maxPoints {
		return errExcessData
	}
	v.hasSeries = true
	if s.From != v.peer.Name || s.To != v.self.Name {
		return nil
	}

	now := time.Now()
	first := now.Add(-flow.MaxWindow - maxAhead).Unix()
	last := now.Add(maxAhead).Unix()
	s.Points = slices.DeleteFunc(s.Points, func(p flow.Point) bool {
		return p.Start < first || p.Start > last || p.Start%int64(flow.SeriesStep/time.Second) != 0
	})
	for i, p := range s.Points {
		s.Points[i] = flow.Point{
			Start: p.Start, Connections: min(p.Connections, maxCount), Requests: min(p.Requests, maxCount),
			Failures: min(p.Failures, maxCount), Bytes: min(p.Bytes, maxCount),
		}
	}
	return v.yield(message{Series: &s})
}
