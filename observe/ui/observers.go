package ui

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"causeway/observe/flow"
)

// maxRecords bounds how far back one refresh searches.
const maxRecords = 5000

// observers is a [flow.Observer] for several clusters' agents together. Each is
// asked about the whole mesh, so what two clusters share must be taken from one.
// A method fails only if all agents do.
type observers []view

var errNoAgent = errors.New("no agent is responding")

// speaksFor reports whether a view's report on a node or cluster is used: that
// of its own agent if it is queried, which is also the only unredacted one.
func (all observers) speaksFor(v view, node string) bool {
	cluster := clusterOf(node)
	return cluster == v.cluster() || !slices.ContainsFunc(all, func(o view) bool { return o.cluster() == cluster })
}

func (all observers) own(v view, nodes []flow.NodeState) []flow.NodeState {
	return slices.DeleteFunc(slices.Clone(nodes), func(n flow.NodeState) bool { return !all.speaksFor(v, n.Node) })
}

func allFailed(errs []error) error {
	if slices.Contains(errs, nil) {
		return nil
	}
	return cmp.Or(cmp.Or(errs...), errNoAgent)
}

func (all observers) Observe(ctx context.Context, q flow.Query, yield func(flow.Item) error) error {
	q.Last = min(q.Last, maxRecords)
	errs := make([]error, len(all))
	var streams []flow.Stream
	for i, v := range all {
		streams = append(streams, flow.Stream{Node: v.cluster() + "/", Run: func(ctx context.Context, yield func(flow.Item) error) error {
			own := func(item flow.Item) error {
				item.Nodes = all.own(v, item.Nodes)
				if item.Record != nil {
					item.Record = item.Record.Shown()
				}
				if len(item.Nodes) > 0 || (item.Record != nil && all.speaksFor(v, item.Record.Node)) || (item.Lost != nil && all.speaksFor(v, item.Lost.Node)) {
					return yield(item)
				}
				return nil
			}
			errs[i] = v.source.query(ctx, func(ctx context.Context) error { return v.agent.Flows.Observe(ctx, q, own) })
			return errs[i]
		}})
	}
	err := flow.Merge(ctx, q, streams, nil, yield)
	return cmp.Or(err, allFailed(errs))
}

// Graph takes an edge from the cluster of its gateway or its source, which knows
// the Service, or else from its destination's.
func (all observers) Graph(ctx context.Context, scope flow.Scope, window time.Duration) (sum flow.Graph, _ error) {
	var errs []error
	results := each(all, func(v view) (r result[flow.Graph]) {
		r.err = v.source.query(ctx, func(ctx context.Context) (err error) {
			r.value, err = v.agent.Flows.Graph(ctx, scope, window)
			v.showInGraph(ctx, &r.value)
			return err
		})
		return r
	})
	responded := map[string]bool{}
	for i, r := range results {
		responded[all[i].cluster()] = r.err == nil
	}
	for i, r := range results {
		v := all[i]
		g := r.value
		errs = append(errs, r.err)
		if r.err != nil {
			g = flow.Graph{Missing: []flow.NodeState{{Node: v.cluster() + "/", Error: r.err.Error()}}}
		}
		sum.Window = max(sum.Window, g.Window)
		sum.Omitted += g.Omitted
		sum.Lost += g.Lost
		sum.Missing = append(sum.Missing, all.own(v, g.Missing)...)
		for _, e := range g.Edges {
			owner := cmp.Or(e.Gateway.Cluster, e.From.Cluster)
			if !responded[owner] {
				owner = e.To.Cluster
			}
			if owner == v.cluster() || !responded[owner] {
				sum.Edges = append(sum.Edges, e)
			}
		}
	}
	return sum, allFailed(errs)
}

// ServiceGraph takes each cluster's series from its own agent, if that responds.
func (all observers) ServiceGraph(ctx context.Context, scope flow.Scope, service string) (sum flow.Graph, _ error) {
	results := each(all, func(v view) (r result[flow.Graph]) {
		r.err = v.source.query(ctx, func(ctx context.Context) (err error) {
			r.value, err = v.agent.Flows.ServiceGraph(ctx, scope, service)
			return err
		})
		return r
	})

	var errs []error
	var responded observers
	for i, r := range results {
		errs = append(errs, r.err)
		if r.err == nil {
			responded = append(responded, all[i])
		} else {
			sum.Missing = append(sum.Missing, missingCluster(all[i], r.err))
		}
	}

	for i, r := range results {
		v := all[i]
		g := r.value
		sum.Omitted += g.Omitted
		sum.Lost += g.Lost
		sum.Missing = append(sum.Missing, all.own(v, g.Missing)...)
		for _, n := range responded.own(v, g.Restarted) {
			if !slices.ContainsFunc(sum.Restarted, func(o flow.NodeState) bool { return o.Node == n.Node }) {
				sum.Restarted = append(sum.Restarted, n)
			}
		}
		// A cluster that is not queried gives each peer a different series: that to the peer.
		for _, s := range g.Series {
			if responded.speaksFor(v, s.From+"/") {
				sum.Series = append(sum.Series, s)
			}
		}
	}
	return sum, allFailed(errs)
}

// Nodes is not needed: the other methods report the nodes that do not respond.
func (observers) Nodes(context.Context, flow.Scope) ([]flow.NodeState, error) {
	return nil, errors.ErrUnsupported
}
