package fanout

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"causeway/identity"
	"causeway/observe/api"
	"causeway/observe/flow"
)

// operation is the method of [flow.Observer] that a request calls.
type operation string

const (
	observe operation = "observe"
	graph   operation = "graph"
	states  operation = "nodes"
	// callAPI calls the local API instead.
	callAPI operation = "api"
	// readHistory asks for the events of the last Window, and not for flows.
	readHistory operation = "history"
	// readStatus and readServices are polls, which only this cluster's agents may send.
	readStatus   operation = "status"
	readServices operation = "services"
)

// request is a query from one agent to another. The query's scope is ignored.
type request struct {
	Operation operation     `json:"operation"`
	Query     flow.Query    `json:"query,omitzero"`
	Window    time.Duration `json:"window,omitempty"`
	// Service makes a request for a graph return that Service's series instead of edges. They
	// cover the last 15 minutes, and a peer gets only those to its own backends.
	Service string `json:"service,omitempty"`
	// Aliases are those that the reading peer has for the responding cluster. They let IP
	// filters match the reader's addresses.
	Aliases identity.Aliases `json:"aliases,omitempty"`
	// Node and For are valid only within a cluster. Node is the responder's name,
	// and For is the peer on whose behalf the request is made.
	Node string `json:"node,omitempty"`
	For  reader `json:"for,omitzero"`
	// Scoped has no effect. 0.6.0 sends it, and unknown fields are rejected.
	Scoped bool `json:"scoped,omitempty"`
	// ForIDs is the IDAlias of that peer.
	ForIDs identity.IDAlias `json:"forIDs,omitzero"`
	Call   *apiCall         `json:"call,omitempty"`
	// OnlyProxy limits a node's history to what the other nodes cannot know.
	OnlyProxy bool `json:"onlyProxy,omitempty"`
	// Refresh is the argument of Config.Status.
	Refresh bool `json:"refresh,omitempty"`
	// Digests stand for the asking node's views of the Services.
	Digests []byte `json:"digests,omitempty"`
	// OnlyService is the argument of Config.ServiceViews.
	OnlyService string `json:"onlyService,omitempty"`
}

// reader identifies a peer. The zero value is this cluster.
type reader struct {
	Name string             `json:"name"`
	ID   identity.ClusterID `json:"id"`
}

// message is one item of a response. Its Nodes has at most one element.
type message struct {
	flow.Item
	// A graph is a message for each edge or series, and one with the other fields.
	Series  *flow.Series  `json:"series,omitempty"`
	Edge    *flow.Edge    `json:"edge,omitempty"`
	Window  time.Duration `json:"window,omitempty"`
	Omitted int           `json:"omitted,omitempty"`
	// Uncounted is the graph's Lost.
	Uncounted uint64 `json:"uncounted,omitempty"`
	// Change is an event of the history.
	Change *api.Event `json:"change,omitempty"`
	// Part is a piece of the JSON document that answers a poll.
	Part []byte `json:"part,omitempty"`
	// Open is a Service's trouble that a node's proxy still sees.
	Open *api.Event `json:"open,omitempty"`
}

func stateMessage(state flow.NodeState) message {
	return message{Nodes: []flow.NodeState{state}}
}

// A responder that sends heartbeats but never finishes must not hold up a query
// that does not follow. Time spent on the reader's side does not count.
const (
	maxStall   = 5 * time.Second // between two records
	maxWaiting = 30 * time.Second
)

var errStalled = errors.New("did not finish its response in time; narrow the query")

// exchange encodes a request and decodes its response. delay extends the limits for a
// distant responder, by 14 RTTs. An item has at most 32 KiB.
func exchange(
	ctx context.Context, req request, delay time.Duration, yield func(message) error,
	call func(context.Context, []byte, func([]byte) error) error,
) error {
	encoded, err := json.Marshal(req)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stalled := time.AfterFunc(maxStall+delay, func() { cancel(errStalled) })
	defer stalled.Stop()
	if req.Query.Follow {
		stalled.Stop()
	}
	resumed := time.Now()
	stall := maxStall + delay
	total := maxWaiting + delay
	err = call(ctx, encoded, func(item []byte) error {
		m, err := decode(item)
		if err != nil {
			return err
		}
		if req.Query.Follow {
			return yield(m)
		}
		stalled.Stop()
		waited := time.Since(resumed)
		stall -= waited
		total -= waited
		if m.Record != nil {
			stall = maxStall + delay
		}
		if min(stall, total) <= 0 {
			return errStalled
		}
		err = yield(m)
		resumed = time.Now()
		stalled.Reset(min(stall, total))
		return err
	})
	if err != nil && errors.Is(context.Cause(ctx), errStalled) {
		return errStalled
	}
	return err
}

func decode(item []byte) (m message, err error) {
	if err := json.Unmarshal(item, &m); err != nil {
		return m, fmt.Errorf("sent an invalid response: %s", text(err.Error(), maxName))
	}
	if r := m.Record; r != nil {
		for _, end := range []*flow.End{&r.Source, &r.Destination} {
			if end.Who == nil {
				end.Who = &flow.Who{}
			}
		}
	}
	return m, nil
}
