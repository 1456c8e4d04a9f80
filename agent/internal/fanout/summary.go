package fanout

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"causeway/observe/flow"
)

// Graph implements [flow.Observer].
func (m *Mesh) Graph(ctx context.Context, scope flow.Scope, window time.Duration) (flow.Graph, error) {
	s, err := m.summarize(ctx, scope, request{Operation: graph, Window: window})
	if err != nil {
		return flow.Graph{}, err
	}
	g := s.graph
	g.Edges = slices.Clone(g.Edges)
	g.Missing = slices.Clone(s.nodes)
	return g, nil
}

// Nodes implements [flow.Observer]. The states are sorted by name.
func (m *Mesh) Nodes(ctx context.Context, scope flow.Scope) ([]flow.NodeState, error) {
	s, err := m.summarize(ctx, scope, request{Operation: states})
	if err != nil {
		return nil, err
	}
	return slices.Clone(s.nodes), nil
}

// summary is the result of a request for a graph or for states. For a graph,
// nodes has only those that did not respond and, for a Service's, those that restarted.
type summary struct {
	graph flow.Graph
	nodes []flow.NodeState
}

type summaryKey struct {
	operation operation
	scope     flow.Scope
	window    time.Duration
	service   string
	reader    reader
}

func (m *Mesh) summarize(ctx context.Context, scope flow.Scope, req request) (*summary, error) {
	if err := scope.Check(); err != nil {
		return nil, err
	}
	// Whole seconds let more callers share a summary.
	req = request{
		Operation: req.Operation, For: req.For, Service: req.Service,
		Window: (min(max(req.Window, 0), flow.MaxWindow) + time.Second - 1).Truncate(time.Second),
	}
	key := summaryKey{req.Operation, cmp.Or(scope, flow.Mesh), req.Window, req.Service, req.For}

	// The limits of exchange bound the query.
	return m.summaries.get(ctx, key, func(ctx context.Context) (*summary, time.Duration, error) {
		sources := m.sources(key.scope)
		s := new(summary)
		s.graph, s.nodes = gather(ctx, sources, req)
		return s, reuseOfQuery(len(sources)), nil
	})
}

// gather queries all sources at once. It merges graphs as they arrive, so that
// its memory does not grow with the number of nodes.
func gather(ctx context.Context, sources []source, req request) (flow.Graph, []flow.NodeState) {
	var (
		wg      sync.WaitGroup
		mu      sync.Mutex
		merged  flow.Graph
		pending flow.Graph
		nodes   []flow.NodeState
	)
	add := func(m message) error {
		mu.Lock()
		defer mu.Unlock()
		nodes = append(nodes, m.Nodes...)
		pending.Window = max(pending.Window, m.Window)
		pending.Omitted += m.Omitted
		pending.Lost += m.Uncounted
		if m.Edge != nil {
			pending.Edges = append(pending.Edges, *m.Edge)
		}
		if m.Series != nil {
			pending.Series = append(pending.Series, *m.Series)
		}
		if len(pending.Edges) >= 2*flow.MaxEdges || len(pending.Series) >= maxPendingSeries {
			merged = flow.MergeGraphs(merged, pending)
			pending = flow.Graph{}
		}
		return nil
	}
	for _, s := range sources {
		wg.Go(func() {
			if err := s.query(ctx, req, add); err != nil {
				_ = add(stateMessage(flow.NodeState{Node: s.name, Error: err.Error()}))
			}
		})
	}
	wg.Wait()
	// Of a node that has sent its state and then failed, the error is kept.
	slices.SortStableFunc(nodes, func(a, b flow.NodeState) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(b.Error, a.Error))
	})
	return flow.MergeGraphs(merged, pending), slices.CompactFunc(nodes, func(a, b flow.NodeState) bool {
		return a.Node == b.Node
	})
}
