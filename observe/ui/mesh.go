package ui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http/httptrace"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"causeway/observe/api"
	"causeway/observe/overview"
)

const (
	// statusAge is below the overview's refresh interval, so that each refresh
	// gets a new status.
	statusAge = 300 * time.Millisecond
	// unresponsiveAfter is when a status request that hangs makes its data stale,
	// or gives way to the source's next agent.
	unresponsiveAfter = 3 * time.Second
	// returnAge is how often a source's first agent is tried while another stands in.
	returnAge = 2 * time.Second
)

// source tracks which of a Source's agents is in use.
type source struct {
	agents  []Agent
	current atomic.Int64
	// relay is set if the connection passes through Kubernetes objects.
	relay atomic.Pointer[pollLimited]
	// switched is when the first agent was given up, and nil while it is in use.
	switched atomic.Pointer[time.Time]
	// returning makes the next status request start with the first agent.
	returning atomic.Bool
	// queries holds the *context.CancelCauseFunc of each running flow query.
	queries sync.Map
	imports api.ImportNames
}

var errAbandoned = errors.New("the agent stopped responding")

// query runs a flow query that abandon can end.
func (s *source) query(ctx context.Context, run func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	s.queries.Store(&cancel, nil)
	defer s.queries.Delete(&cancel)
	err := run(ctx)
	if err != nil && errors.Is(context.Cause(ctx), errAbandoned) {
		return errAbandoned
	}
	return err
}

// abandon ends the running flow queries. An agent that hangs would otherwise
// hold up the other agents' results until fetchTimeout.
func (s *source) abandon() {
	for cancel := range s.queries.Range {
		(*cancel.(*context.CancelCauseFunc))(errAbandoned)
	}
}

type pollLimited interface{ PollDelay() time.Duration }

// report is a status and the agent that it came from.
type report struct {
	agent  *Agent
	status *api.Status
}

// fetchStatus tries the agents in turn, starting with the one in use.
func (s *source) fetchStatus(ctx context.Context) (report, error) {
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(got httptrace.GotConnInfo) {
		if relay, ok := got.Conn.(pollLimited); ok {
			s.relay.Store(&relay)
		}
	}})
	first := int(s.current.Load())
	if s.returning.Swap(false) {
		first = 0
	}
	var firstErr error
	for n := 0; n < len(s.agents) && ctx.Err() == nil; n++ {
		i := (first + n) % len(s.agents)
		s.current.Store(int64(i))
		status, err := s.ask(ctx, &s.agents[i])
		if err == nil {
			if n > 0 {
				s.abandon()
				s.switched.Store(new(time.Now()))
			}
			if i == 0 {
				s.switched.Store(nil)
			}
			return report{&s.agents[i], status}, nil
		}
		firstErr = cmp.Or(firstErr, err)
	}
	if ctx.Err() == nil {
		s.current.Store(int64(first))
	}
	return report{}, cmp.Or(firstErr, ctx.Err())
}

// tryFirstAgent lets a source return to its first agent once that responds. It asks in the
// background, because one that hangs would hold up the status.
func (s *server) tryFirstAgent(ctx context.Context, src *source) {
	switched := src.switched.Load()
	if switched == nil {
		return
	}

	key := view{source: src}.key("first agent")
	r := load(ctx, s.details, key, freshness{maxAge: returnAge}, func(ctx context.Context) (struct{}, error) {
		_, err := src.ask(ctx, &src.agents[0])
		return struct{}{}, err
	})
	src.returning.Store(r.err == nil && r.at.After(*switched))
}

func (s *source) ask(ctx context.Context, a *Agent) (*api.Status, error) {
	if len(s.agents) > 1 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, unresponsiveAfter)
		defer cancel()
	}
	status, err := a.API.Status(ctx)
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		err = noResponse(unresponsiveAfter)
	case err == nil && status == nil:
		err = errors.New("the agent's status is empty")
	}
	return status, err
}

// limit stretches a maximum age to the relay's polling limit.
func (s *source) limit(maxAge time.Duration) time.Duration {
	if relay := s.relay.Load(); relay != nil {
		return max(maxAge, (*relay).PollDelay())
	}
	return maxAge
}

// view is the latest report of a source. If err is set, it is stale or empty.
type view struct {
	report
	source *source
	at     time.Time
	err    error
	// old is set while a report from before an idle period is being replaced.
	old bool
}

func (v view) cluster() string { return v.status.Cluster }

// key returns a cache key for a request to this view's source.
func (v view) key(parts ...string) string { return fmt.Sprintf("%p%q", v.source, parts) }

// mesh is what the sources have reported.
//
// If an agent stops responding, its data is marked as stale and another agent of the cluster
// is used, unless the user has selected it with --socket or --node.
type mesh struct {
	all []view
	// views has one view for each cluster that responds. If none does, it has
	// their last reports and stale is set.
	views []view
	stale bool
	// clusters are all known clusters, sorted by name.
	clusters []overview.Cluster
	// peers is set by the pages that show it.
	peers peerReports
}

func (s *server) mesh(ctx context.Context, wait time.Duration) *mesh {
	m := &mesh{all: each(s.sources, func(src *source) view {
		s.tryFirstAgent(ctx, src)
		v := view{source: src}
		r := load(ctx, s.status, v.key("status"), freshness{src.limit(statusAge), wait}, src.fetchStatus)
		v.report = r.value
		v.at = r.at
		v.err = r.err
		if v.err == nil && r.pending > unresponsiveAfter && r.loaded() {
			v.err = noResponse(r.pending)
		}
		v.old = r.pending > 0 && r.loaded() && time.Since(r.at) > r.pending+src.limit(statusAge)+unresponsiveAfter
		return v
	})}
	m.stale = !slices.ContainsFunc(m.all, func(v view) bool { return v.status != nil && v.err == nil })
	var reports []overview.View
	for _, v := range m.all {
		if v.err != nil && !m.stale {
			v.source.abandon()
		}
		if v.status != nil && (v.err == nil || m.stale) && m.viewOf(v.cluster()) == nil {
			m.views = append(m.views, v)
			reports = append(reports, overview.View{Status: v.status})
		}
	}
	m.clusters = overview.Of(reports).Clusters
	return m
}

// viewOf returns nil for a cluster whose own agents are not queried.
func (m *mesh) viewOf(cluster string) *view {
	if i := slices.IndexFunc(m.views, func(v view) bool { return v.cluster() == cluster }); i >= 0 {
		return &m.views[i]
	}
	return nil
}

// command returns a command line for a cluster. It assumes that the kubeconfig
// context of a cluster that is not queried has the cluster's name.
func (m *mesh) command(cluster string, args ...string) string {
	flags := []string{"--context", cluster}
	if v := m.viewOf(cluster); v != nil {
		flags = v.agent.Flags
	}
	return shellLine(slices.Concat([]string{"clustermesh"}, args, flags))
}

// notices describes the UI's own connection to the agents, other than those of skipped.
func (m *mesh) notices(skipped []*source) (all []notice) {
	for _, v := range m.all {
		if slices.Contains(skipped, v.source) {
			continue
		}
		name := v.source.agents[v.source.current.Load()].Name
		switch {
		case v.err != nil && m.stale && v.status != nil:
			all = append(all, notice{bad, fmt.Sprintf("The agent %s is not responding. The data is stale: last updated %s. Reconnecting…", name, ago(v.at)), v.err.Error()})
		case v.err != nil && m.stale:
			all = append(all, notice{bad, fmt.Sprintf("The agent %s is not responding. Reconnecting…", name), v.err.Error()})
		case v.err != nil:
			all = append(all, notice{warn, fmt.Sprintf("The agent %s is not responding. Showing what the other clusters report.", name), ""})
		case v.status == nil:
			all = append(all, notice{info, fmt.Sprintf("Connecting to the agent %s…", name), ""})
		case v.old:
			all = append(all, notice{info, fmt.Sprintf("Waiting for the agent %s: last updated %s.", name, ago(v.at)), ""})
		case v.source.switched.Load() != nil:
			all = append(all, notice{info, fmt.Sprintf("The agent %s stopped responding. Now using %s.", v.source.agents[0].Name, name), ""})
		}
	}
	return all
}

// detail loads something other than flows from a view's agent.
func detail[T any](s *server, r *request, v view, key []string, maxAge time.Duration, fetch func(context.Context, *api.Client) (T, error)) result[T] {
	return load(r.ctx, s.details, v.key(key...), freshness{v.source.limit(maxAge), r.wait}, func(ctx context.Context) (T, error) {
		return fetch(ctx, v.agent.API)
	})
}
