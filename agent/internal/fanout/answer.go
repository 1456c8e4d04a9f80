package fanout

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/records"
	"causeway/observe/flow"
)

// Answer handles a request of a peer, or of this cluster's agent if peer is
// empty. See peering.Config.AnswerFlows.
func (m *Mesh) Answer(ctx context.Context, peer string, encoded []byte, send func([]byte) error) error {
	req, err := m.readRequest(peer, encoded)
	if err != nil {
		return err
	}
	done, err := m.admission.enter(req.For.Name)
	if err != nil {
		return err
	}
	defer done()
	if req.Operation == callAPI {
		return m.serveAPI(ctx, req, send)
	}
	yield := func(msg message) error {
		item, err := json.Marshal(msg)
		if (err != nil || len(item) > peering.MaxFlowItem) && msg.Record != nil {
			item, err = json.Marshal(flow.Item{Lost: &flow.Lost{Node: msg.Record.Node, Count: 1, Where: flow.InReader}})
		}
		if err != nil {
			return err
		}
		return send(item)
	}
	if req.Operation == readHistory {
		return m.respondWithHistory(ctx, peer, req, yield)
	}
	if req.Operation == readStatus || req.Operation == readServices {
		return m.respondToPoll(ctx, req, yield)
	}
	if peer == "" {
		return m.respondLocally(ctx, req, yield)
	}
	return m.respondForCluster(ctx, req, yield)
}

// readRequest decodes and validates a request, and sets For from the caller.
func (m *Mesh) readRequest(peer string, encoded []byte) (req request, err error) {
	decoder := json.NewDecoder(bytes.NewReader(encoded))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&req); err != nil {
		return req, fmt.Errorf("rejected the request, possibly because its release is older: %w", err)
	}
	if !slices.Contains([]operation{observe, graph, states, callAPI, readHistory, readStatus, readServices}, req.Operation) {
		return req, fmt.Errorf("does not support the operation %.40q; upgrade it", req.Operation)
	}
	if err := checkAliases(req.Aliases); err != nil {
		return req, err
	}
	if req.Service != "" {
		if err := flow.CheckService(req.Service); err != nil {
			return req, err
		}
	}
	switch {
	case peer == "" && req.Node != m.cfg.Self.Node:
		return req, fmt.Errorf("its address now belongs to node %s", m.cfg.Self.Node)
	case peer == "":
		return req, nil
	case req.Node != "" || req.For != reader{}:
		return req, errors.New("a peer can read flows only as itself")
	}
	peers := m.cfg.Peers()
	i := slices.IndexFunc(peers, func(p records.Peer) bool { return p.Name() == peer })
	if i < 0 {
		return req, errors.New("it is not connected to this cluster")
	}
	req.For = reader{peer, peers[i].Cluster.ID}
	req.ForIDs = peers[i].IDAlias
	return req, nil
}

// respondForCluster responds to a peer with the data of all of this cluster's
// nodes.
func (m *Mesh) respondForCluster(ctx context.Context, req request, yield func(message) error) error {
	if req.Operation != observe {
		summary, err := m.summarize(ctx, flow.Cluster, req)
		if err != nil {
			return err
		}
		return yieldGraph(summary.graph, summary.nodes, yield)
	}
	if _, err := req.Query.Compile(); err != nil {
		return err
	}
	yieldItem := func(item flow.Item) error { return yield(message{Item: item}) }
	if !req.Query.Follow {
		return m.replay(ctx, flow.Cluster, req, yieldItem)
	}
	// The reader sorts. Sorting here too would delay the records twice.
	return m.follow(ctx, flow.Cluster, req,
		func(ctx context.Context, streams []flow.Stream, joining <-chan flow.Stream) error {
			return interleave(ctx, streams, joining, yieldItem)
		})
}

// respondLocally responds with this node's data, as req.For may see it.
func (m *Mesh) respondLocally(ctx context.Context, req request, yield func(message) error) error {
	store := m.cfg.Store
	view := m.viewOf(req)
	if store == nil {
		return flow.ErrOff
	}
	switch req.Operation {
	case states:
		return yield(stateMessage(view.state(store.State())))
	case graph:
		if req.Service != "" {
			g := view.serviceGraph(store, req.Service)
			return yieldGraph(g, g.Restarted, yield)
		}
		g, err := store.Graph(ctx, flow.Node, req.Window)
		if err != nil {
			return err
		}
		return yieldGraph(view.graph(g), nil, yield)
	}
	// The state is taken after the buffer was searched, so that its Complete
	// also covers records that were overwritten during the search.
	announce := sync.OnceValue(func() error { return yield(stateMessage(view.state(store.State()))) })
	if req.Query.Follow {
		// A reader that has seen the state can rely on getting later records.
		if q, now := &req.Query, time.Now(); q.Last == 0 && q.Since.IsZero() &&
			(q.Until.IsZero() || q.Until.After(now)) {
			q.Since = now
		}
		if err := announce(); err != nil {
			return err
		}
	}
	err := store.ObserveView(ctx, req.Query, view.record, func(item flow.Item) error {
		if err := announce(); err != nil {
			return err
		}
		return yield(message{Item: item})
	})
	if err != nil {
		return err
	}
	return announce()
}

func yieldGraph(g flow.Graph, nodes []flow.NodeState, yield func(message) error) error {
	for _, state := range nodes {
		if err := yield(stateMessage(state)); err != nil {
			return err
		}
	}
	for i := range g.Edges {
		if err := yield(message{Edge: &g.Edges[i]}); err != nil {
			return err
		}
	}
	for i := range g.Series {
		if err := yield(message{Series: &g.Series[i]}); err != nil {
			return err
		}
	}
	return yield(message{Window: g.Window, Omitted: g.Omitted, Uncounted: g.Lost})
}

// Limits of the requests that a node serves. Those that another node forwards
// count for their peer, so a peer gains nothing by querying many nodes.
const (
	maxOwnRequests   = 256
	maxPeerRequests  = 32 // for each peer
	maxPeersRequests = 128
	peerRate         = 50 // new requests per second, for each peer
	peerBurst        = 200
)

// admission enforces those limits.
type admission struct {
	mu    sync.Mutex
	open  map[string]int // by peer; "" is this cluster
	peers int
	rates map[string]*rate.Limiter
}

func (a *admission) enter(peer string) (done func(), err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.open == nil {
		a.open, a.rates = map[string]int{}, map[string]*rate.Limiter{}
	}
	limit := maxOwnRequests
	share := 0
	if peer != "" {
		limit = maxPeerRequests
		share = 1
		if a.rates[peer] == nil {
			a.rates[peer] = rate.NewLimiter(peerRate, peerBurst)
		}
	}
	switch {
	case a.open[peer] >= limit || a.peers+share > maxPeersRequests:
		return nil, errors.New("too many flow queries are open; close some and try again")
	case peer != "" && !a.rates[peer].Allow():
		return nil, fmt.Errorf("this cluster has sent it more than %d flow queries per second; try again", peerRate)
	}
	a.open[peer]++
	a.peers += share
	return func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.open[peer]--
		a.peers -= share
	}, nil
}
