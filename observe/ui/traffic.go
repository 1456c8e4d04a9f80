package ui

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/observe/flow"
)

// flowsAge is how often a flow query is repeated. Each one reaches every node.
const flowsAge = 1500 * time.Millisecond

// loadFlows keeps the last value while no agent responds.
func loadFlows[T any](s *server, r *request, key string, fetch func(context.Context) (T, error)) result[T] {
	return loadFlowsEvery(s, r, key, flowsAge, fetch)
}

func loadFlowsEvery[T any](
	s *server, r *request, key string, maxAge time.Duration, fetch func(context.Context) (T, error),
) result[T] {
	f := freshness{maxAge, r.wait}
	if r.mesh.stale {
		f = freshness{maxAge: 1<<63 - 1}
	}
	return load(r.ctx, s.flows, key, f, fetch)
}

// graph returns the result of [flow.Graph.Hops].
func (s *server) graph(r *request, window time.Duration) result[flow.Graph] {
	all := observers(r.mesh.views)
	return loadFlows(s, r, "graph "+window.String(), func(ctx context.Context) (flow.Graph, error) {
		g, err := all.Graph(ctx, flow.Mesh, window)
		return g.Hops(), err
	})
}

// graphNotices describes what a page's rates lack.
func graphNotices(res result[flow.Graph]) []notice {
	all := append(outdated(res, "traffic"), completeness{nodes: res.value.Missing}.notices()...)
	if lost := res.value.Lost; lost > 0 {
		all = append(all, notice{warn, "Lost at least " + plural(lost, "event") + ". The rates may be too low.", ""})
	}
	return all
}

// completeness collects the notices of a query.
type completeness struct {
	// nodes have failed, and buffers have responded.
	nodes, buffers []flow.NodeState
	// lost counts lost events by where they were lost.
	lost map[string]uint64
}

func (c *completeness) add(item flow.Item) {
	for _, n := range item.Nodes {
		if n.Error != "" {
			c.nodes = append(c.nodes, n)
		} else {
			c.buffers = append(c.buffers, n)
		}
	}
	if item.Lost != nil {
		if c.lost == nil {
			c.lost = map[string]uint64{}
		}
		c.lost[item.Lost.Where] += item.Lost.Count
	}
}

// reach says how far back the result of a query is complete.
func (c completeness) reach(q flow.Query) string {
	reach := q.Reach(c.buffers)
	if reach.Since.IsZero() {
		return ""
	}
	text := "The records cover the last " + period(time.Since(reach.Since))
	switch {
	case len(reach.Short) == 0:
		return text + "."
	case reach.Short[0].Started:
		return text + ", since the agent of " + reach.Short[0].Node + " started."
	}
	return text + ". " + reach.Short[0].Node + " has overwritten or lost older ones."
}

// notices describes the nodes and events that a result lacks.
func (c completeness) notices() (all []notice) {
	reasons := map[string]string{}
	for _, n := range c.nodes {
		if cluster, whole := strings.CutSuffix(n.Node, "/"); whole {
			n.Node = "cluster " + cluster
		}
		reasons[n.Node] = n.Error
	}
	if names := slices.Sorted(maps.Keys(reasons)); len(names) > 0 {
		all = append(all, notice{warn, "Partial result: no flows from " + some(names) + ".", "(" + reasons[names[0]] + ")"})
	}
	var losses []string
	for _, where := range slices.Sorted(maps.Keys(c.lost)) {
		losses = append(losses, fmt.Sprintf("%s (%s)", plural(c.lost[where], "event"), where))
	}
	if len(losses) > 0 {
		all = append(all, notice{warn, "Lost " + strings.Join(losses, " and ") + ". Some flows of this period are missing.", ""})
	}
	return all
}

// unavailable says why a result has no value, or returns "" if it has one.
func unavailable[T any](r result[T], what string) string {
	switch {
	case errors.Is(r.err, flow.ErrOff):
		return "Flows are turned off. To see traffic, set flows.enabled to true in the agents' configuration."
	case r.loaded():
		return ""
	case r.err != nil:
		return fmt.Sprintf("Cannot load %s: %v", what, r.err)
	}
	return fmt.Sprintf("Loading %s…", what)
}

// outdated returns a notice if a result's value could not be refreshed.
func outdated[T any](r result[T], what string) []notice {
	if r.err == nil && r.pending > 2*unresponsiveAfter {
		r.err = noResponse(r.pending)
	}
	switch {
	case unavailable(r, what) != "":
	case r.err != nil:
		return []notice{{warn, fmt.Sprintf("Cannot refresh %s: last updated %s.", what, ago(r.at)), r.err.Error()}}
	case r.pending > 0 && time.Since(r.at) > fetchTimeout: // No tab has asked for a while.
		return []notice{{info, fmt.Sprintf("Refreshing %s: last updated %s.", what, ago(r.at)), ""}}
	}
	return nil
}
