package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"causeway/observe/flow"
)

// Paths of the flow records. They are not served through the Kubernetes relay.
const (
	PathObserve      = "/v1/observe"       // POST flow.Query: one ObserveLine per line
	PathObserveGraph = "/v1/observe/graph" // ?scope=SCOPE[&window=DURATION | &service=NAMESPACE/NAME]
	PathObserveNodes = "/v1/observe/nodes" // ?scope=SCOPE
)

// ObserveLine is one line of the response at PathObserve. The last line has End
// or Error, so that a client can distinguish a complete response from a
// truncated one.
type ObserveLine struct {
	flow.Item
	End   bool   `json:"end,omitempty"`
	Error string `json:"error,omitempty"`
}

// Observer returns the agent's flow records. Its errors wrap [flow.ErrInvalid]
// or [flow.ErrOff] where the agent's did.
func (c *Client) Observer() flow.Observer { return observer{c} }

type observer struct{ client *Client }

func (o observer) Observe(ctx context.Context, q flow.Query, yield func(flow.Item) error) error {
	if _, err := q.Compile(); err != nil {
		return err
	}

	body, err := json.Marshal(q)
	if err != nil {
		return fmt.Errorf("%w: %w", flow.ErrInvalid, err)
	}
	c := o.client
	resp, err := c.openWith(ctx, c.slowHTTP, http.MethodPost, PathObserve, "application/json", body)
	if err != nil {
		return o.explain(err)
	}
	defer resp.Body.Close()
	for lines := json.NewDecoder(resp.Body); ; {
		var line ObserveLine
		if err := lines.Decode(&line); err != nil {
			return c.streamError(ctx, err)
		}
		switch {
		case line.End:
			return nil
		case line.Error != "":
			return errors.New(line.Error)
		case line.Record != nil:
			restoreWho(&line.Record.Source)
			restoreWho(&line.Record.Destination)
		case line.Lost == nil && len(line.Nodes) == 0:
			continue // a notice of a newer release
		}
		if err := yield(line.Item); err != nil {
			return err
		}
	}
}

// restoreWho undoes the encoding of an empty Who, which decodes as nil.
func restoreWho(e *flow.End) {
	if e.Who == nil {
		e.Who = &flow.Who{}
	}
}

func (o observer) Graph(ctx context.Context, scope flow.Scope, window time.Duration) (flow.Graph, error) {
	query := url.Values{"scope": {string(scope)}, "window": {window.String()}}
	graph, err := get[flow.Graph](ctx, o.client, PathObserveGraph+"?"+query.Encode())
	return graph, o.explain(err)
}

func (o observer) ServiceGraph(ctx context.Context, scope flow.Scope, service string) (flow.Graph, error) {
	if err := cmp.Or(scope.Check(), flow.CheckService(service)); err != nil {
		return flow.Graph{}, err
	}

	query := url.Values{"scope": {string(scope)}, "service": {service}}
	graph, err := get[flow.Graph](ctx, o.client, PathObserveGraph+"?"+query.Encode())
	return graph, o.explain(err)
}

func (o observer) Nodes(ctx context.Context, scope flow.Scope) ([]flow.NodeState, error) {
	nodes, err := get[[]flow.NodeState](ctx, o.client,
		PathObserveNodes+"?"+url.Values{"scope": {string(scope)}}.Encode())
	return nodes, o.explain(err)
}

// explain restores the errors of package flow from a response's status.
func (o observer) explain(err error) error {
	var rejected *Error
	if !errors.As(err, &rejected) {
		return err
	}
	switch rejected.Status {
	case http.StatusBadRequest:
		return &flowError{rejected, flow.ErrInvalid}
	case http.StatusNotImplemented:
		return &flowError{rejected, flow.ErrOff}
	}
	return err
}

// flowError has the agent's message, and also matches kind.
type flowError struct {
	response *Error
	kind     error
}

func (e *flowError) Error() string   { return e.response.Message }
func (e *flowError) Unwrap() []error { return []error{e.response, e.kind} }
