package fanout

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	"causeway/agent/internal/history"
	"causeway/clustermesh/peering/records"
	"causeway/internal/wait/rtt"
	"causeway/observe/api"
	"causeway/observe/flow"
)

const (
	// witnesses is the number of other nodes that are asked for all of their events. The nodes
	// of a cluster see the same tables, so the rest are asked only for those of their proxies.
	witnesses = 4
	// nodeHistoryTimeout is well below maxStall, so that one silent node does not cost a peer
	// the events of the others.
	nodeHistoryTimeout = 2 * time.Second
	// maxMissing limits the nodes that a cluster names as missing.
	maxMissing = 20
)

// History returns the events of this node, its cluster or the mesh.
func (m *Mesh) History(ctx context.Context, q api.HistoryQuery) (*api.History, error) {
	if err := q.Scope.Check(); err != nil {
		return nil, err
	}

	var peers []records.Peer
	if cmp.Or(q.Scope, flow.Mesh) == flow.Mesh {
		peers = m.cfg.Peers()
	}
	parts := make([]api.History, 1+len(peers))
	var wg sync.WaitGroup
	for i, p := range peers {
		wg.Go(func() { parts[1+i] = m.peerHistory(ctx, p, q.Since) })
	}
	parts[0] = m.clusterHistory(ctx, q.Scope, q.Since)
	wg.Wait()

	all := &api.History{Events: []api.Event{}}
	for _, part := range parts {
		all.Missing = append(all.Missing, part.Missing...)
		for _, e := range part.Events {
			if history.Concerns(e, q.Service) {
				e.Message = e.Describe()
				all.Events = append(all.Events, e)
			}
		}
	}
	history.Sort(all.Events)
	return all, ctx.Err()
}

func (m *Mesh) ownEvents(period time.Duration) history.NodeEvents {
	if m.cfg.History == nil {
		return history.NodeEvents{Node: m.cfg.Self.Node}
	}
	return m.cfg.History(period)
}

// clusterHistory merges the events of this cluster's nodes.
func (m *Mesh) clusterHistory(ctx context.Context, scope flow.Scope, period time.Duration) (h api.History) {
	var nodes []Node
	if scope != flow.Node {
		// A node that is known to be down, or has left, is not missed: the others have its story.
		nodes = slices.DeleteFunc(m.cfg.Nodes(m.cfg.Self.Cluster), func(n Node) bool {
			return n.Name == m.cfg.Self.Node || n.Down != "" || n.Left
		})
	}

	ctx, cancel := context.WithTimeout(ctx, nodeHistoryTimeout)
	defer cancel()
	ofNodes := make([]history.NodeEvents, len(nodes))
	failures := make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		req := request{Operation: readHistory, Window: period, OnlyProxy: i >= witnesses}
		wg.Go(func() { ofNodes[i], failures[i] = m.eventsOfNode(ctx, n, req) })
	}
	wg.Wait()

	for i, err := range failures {
		if err != nil && len(h.Missing) < maxMissing {
			h.Missing = append(h.Missing, flow.NodeState{Node: m.cfg.Self.Cluster + "/" + nodes[i].Name, Error: err.Error()})
		}
	}
	h.Events = history.Merge(append(ofNodes, m.ownEvents(period)), time.Now())
	return h
}

func (m *Mesh) eventsOfNode(ctx context.Context, n Node, req request) (history.NodeEvents, error) {
	t := history.NodeEvents{Node: n.Name}
	err := m.nodeQuery(n)(ctx, req, func(msg message) error {
		switch {
		case len(t.Events) > history.MaxEvents, len(t.Open) > history.MaxEvents:
			return errExcessData
		case msg.Change != nil:
			t.Events = append(t.Events, *msg.Change)
		case msg.Open != nil:
			t.Open = append(t.Open, *msg.Open)
		case len(msg.Nodes) == 1:
			t.Complete = msg.Nodes[0].Complete
		}
		return nil
	})
	if err != nil {
		// The oldest events come first, so a part would end with a trouble that may be over.
		return history.NodeEvents{Node: n.Name, Silent: true}, err
	}
	return t, nil
}

// peerHistory returns what a peer tells this cluster of its events.
func (m *Mesh) peerHistory(ctx context.Context, p records.Peer, period time.Duration) (h api.History) {
	missing := func(err error) api.History {
		h.Missing = append(h.Missing, flow.NodeState{Node: p.Name() + "/", Error: text(err.Error(), maxText)})
		return h
	}
	nodes := m.cfg.Nodes(p.Name())
	if len(nodes) > 0 && !slices.ContainsFunc(nodes, func(n Node) bool { return n.Down == "" }) {
		return missing(errors.New("not responding: all of its nodes are down"))
	}
	if m.cfg.Unreachable != nil && m.cfg.Unreachable(p.Name()) {
		return missing(errors.New("it is unreachable"))
	}

	var delay time.Duration
	if m.cfg.RTT != nil {
		delay = rtt.Timeout(0, m.cfg.RTT(p.Name()), rtt.Request)
	}
	ask := func(ctx context.Context, encoded []byte, receive func([]byte) error) error {
		return m.cfg.Transport().AskPeerFlows(ctx, p, encoded, receive)
	}

	received := 0
	err := exchange(ctx, request{Operation: readHistory, Window: period}, delay, func(msg message) error {
		received++
		if received > history.MaxEvents+maxMissing {
			return errExcessData
		}
		acceptFromPeer(&h, p.Name(), msg)
		return nil
	}, ask)
	if err != nil {
		h.Events = nil // As with a node, a part would mislead.
		return missing(err)
	}
	return h
}

// respondWithHistory gives a peer this cluster's events, or another node this node's.
func (m *Mesh) respondWithHistory(ctx context.Context, peer string, req request, yield func(message) error) error {
	var events, open []api.Event
	var states []flow.NodeState
	if peer == "" {
		own := m.ownEvents(req.Window)
		events = slices.DeleteFunc(own.Events, func(e api.Event) bool { return req.OnlyProxy && !e.ByProxy })
		open = own.Open
		if !req.OnlyProxy {
			states = []flow.NodeState{{Node: m.cfg.Self.String(), Complete: own.Complete}}
		}
	} else {
		h := m.clusterHistory(ctx, flow.Cluster, req.Window)
		events = m.historyViewOf(peer).events(h.Events)
		for _, node := range h.Missing {
			states = append(states, flow.NodeState{Node: node.Node, Error: "did not respond"})
		}
	}

	for _, state := range states {
		if err := yield(stateMessage(state)); err != nil {
			return err
		}
	}
	for i := range events {
		if err := yield(message{Change: &events[i]}); err != nil {
			return err
		}
	}
	for i := range open {
		if err := yield(message{Open: &open[i]}); err != nil {
			return err
		}
	}
	return nil
}

// serveHistory serves api.PathHistory.
func (m *Mesh) serveHistory(w http.ResponseWriter, r *http.Request) {
	values := r.URL.Query()
	q := api.HistoryQuery{Scope: flow.Scope(values.Get("scope")), Service: values.Get("service")}

	var err error
	q.Since, err = time.ParseDuration(cmp.Or(values.Get("since"), "0"))
	if err != nil || q.Since < 0 {
		api.Answer(w, nil, api.Invalid("since %q: want a duration such as 15m", values.Get("since")))
		return
	}
	if err := q.Scope.Check(); err != nil {
		api.Answer(w, nil, api.Invalid("%w", err))
		return
	}

	events, err := m.History(r.Context(), q)
	api.Answer(w, events, err)
}
