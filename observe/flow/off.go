package flow

import (
	"context"
	"errors"
	"time"
)

// ErrOff is returned by a node that records no flows.
var ErrOff = errors.New("flows are turned off on this node; remove flows.enabled from the agent's configuration")

// Off is the [Observer] of a node, named CLUSTER/NODE, that records no flows.
type Off string

// Observe returns [ErrOff].
func (Off) Observe(context.Context, Query, func(Item) error) error { return ErrOff }

// Graph returns [ErrOff].
func (Off) Graph(context.Context, Scope, time.Duration) (Graph, error) { return Graph{}, ErrOff }

// ServiceGraph returns [ErrOff].
func (Off) ServiceGraph(context.Context, Scope, string) (Graph, error) { return Graph{}, ErrOff }

// Nodes returns the node with [ErrOff] as its error.
func (o Off) Nodes(context.Context, Scope) ([]NodeState, error) {
	return []NodeState{{Node: string(o), Error: ErrOff.Error()}}, nil
}
