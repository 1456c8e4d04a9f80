package diagnosecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/flowcmd"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/identity"
	"causeway/lb/outcome"
	"causeway/observe/diagnose/causes"
	"causeway/observe/flow"
	"causeway/observe/flow/flowjoin"
)

const (
	// recentWindow and recentLimit bound each query of troubleshoot.
	recentWindow = 5 * time.Minute
	recentLimit  = 1000
	// maxFailureLines bounds the kinds of failure that it prints.
	maxFailureLines = 10
)

// recentFlows is troubleshoot's summary of the flow records.
type recentFlows struct {
	// Connections and Requests, which includes DNS queries, count those of clients.
	Connections int           `json:"connections"`
	Requests    int           `json:"requests,omitempty"`
	Failures    []flowFailure `json:"failures,omitempty"`
	// Since is the time from which the counts include the successes, and Reach
	// says how far back the failures are complete.
	Since time.Time  `json:"since,omitzero"`
	Reach flow.Reach `json:"reach,omitzero"`
	// Missing lists the nodes and clusters that did not respond.
	Missing []flow.NodeState `json:"missing,omitempty"`
	Lost    uint64           `json:"lost,omitempty"`
	// Error is why no flows could be read.
	Error string `json:"error,omitempty"`

	items []flowjoin.Item
	// sampled is set if older successes were overwritten, or beyond the limit.
	sampled bool
}

// flowFailure counts connections or requests that failed in the same way.
type flowFailure struct {
	From flow.Vertex `json:"from"`
	To   flow.Vertex `json:"to"`
	// Port is such as "8080/TCP".
	Port string `json:"port"`
	// State is empty for requests and DNS queries.
	State   flow.State      `json:"state"`
	Failure outcome.Failure `json:"failure"`
	Detail  string          `json:"detail"`
	Count   int             `json:"count"`
	Last    time.Time       `json:"last"`
	// Uncounted marks failures on the way, such as those of a proxy's own connections.
	// They may explain the clients' failures, but are not added to them.
	Uncounted bool `json:"uncounted,omitempty"`

	shownTo flow.Vertex
}

// traffic returns the evidence in r, which may be nil. It omits the connections of
// nodes to pods, such as health checks and this command's own.
func (r *recentFlows) traffic() causes.Traffic {
	if r == nil {
		return causes.Traffic{}
	}
	return causes.Traffic{
		Items: slices.DeleteFunc(slices.Clone(r.items), func(item flowjoin.Item) bool { return isFromNode(endsOf(item)) }),
		Since: r.Since, Complete: r.Error == "" && len(r.Missing) == 0 && r.Lost == 0,
	}
}

func isFromNode(r *flow.Record) bool {
	return r.Service == nil && r.Kind != flow.KindRequest &&
		(r.Source.Identity == identity.Host || r.Source.Identity == identity.RemoteNode)
}

// endsOf returns an item's record. For a connection, that is the record that
// decided its outcome, with the details from both ends.
func endsOf(item flowjoin.Item) *flow.Record {
	var r flow.Record
	if c := item.Connection; c != nil {
		r = *c.Outcome()
		r.Source = c.Source
		r.Destination = c.Destination
		r.Service = c.Service
	} else {
		r = *item.Record
	}
	r.Source.Who, r.Destination.Who = cmp.Or(r.Source.Who, &flow.Who{}), cmp.Or(r.Destination.Who, &flow.Who{})
	return &r
}

// flowSelection is the traffic of one subject.
type flowSelection struct {
	filters []flow.Filter
	// onlyFailed selects more failures. They have a limit of their own.
	onlyFailed []flow.Filter
	// keep narrows the filters' result, which it gets as a whole, to the subject.
	keep func(all []flowjoin.Item) func(*flow.Record) bool
}

// keepIf returns a flowSelection's keep for a condition on single records.
func keepIf(holds func(*flow.Record) bool) func([]flowjoin.Item) func(*flow.Record) bool {
	return func([]flowjoin.Item) func(*flow.Record) bool { return holds }
}

// peerFlows reads the recent traffic between this cluster and a peer.
func (ts troubleshooter) peerFlows(cmd *cobra.Command, peer string) *recentFlows {
	end := flow.EndFilter{Clusters: []string{peer}}
	return ts.readRecent(cmd, flowSelection{
		filters: []flow.Filter{{Source: end}, {Destination: end}}, keep: keepIf(func(*flow.Record) bool { return true }),
	})
}

// readRecent returns nil if the agent does not have flows.
func (ts troubleshooter) readRecent(cmd *cobra.Command, s flowSelection) *recentFlows {
	c, err := ts.StreamingClient(cmd)
	if err != nil {
		return &recentFlows{Error: err.Error()}
	}
	defer c.Close()
	recent, err := readFlows(cmd.Context(), c.Observer(), s, ts.Now().Add(-recentWindow))
	switch {
	case errors.Is(err, flow.ErrOff), cmd.Context().Err() != nil:
		return nil
	case err != nil:
		return &recentFlows{Error: err.Error()}
	}
	return recent
}

// flowRead is the result of one query.
type flowRead struct {
	query flow.Query
	items []flowjoin.Item
	// count includes the items that were left out.
	count int
	nodes []flow.NodeState
	lost  uint64
	err   error
}

func (r *flowRead) run(ctx context.Context, o flow.Observer) {
	r.err = flowjoin.Observe(ctx, o, flowjoin.Query{Query: r.query, Apart: true}, func(item flowjoin.Item) error {
		r.nodes = append(r.nodes, item.Nodes...)
		if item.Lost != nil {
			r.lost += item.Lost.Count
		}
		if item.Connection != nil || item.Record != nil {
			r.count++
		}
		if c := item.Connection; (c != nil && !c.Remnant()) || item.Record != nil {
			r.items = append(r.items, item)
		}
		return nil
	})
}

// readFlows reads the latest traffic, and separately the latest failures, which a
// busy subject's successes would otherwise hide.
func readFlows(ctx context.Context, o flow.Observer, s flowSelection, since time.Time) (*recentFlows, error) {
	reads := []*flowRead{{query: flow.Query{Include: s.filters}}}
	for _, filters := range [][]flow.Filter{s.filters, s.onlyFailed} {
		filters = slices.Clone(filters)
		if len(filters) > 0 {
			for i := range filters {
				filters[i].Failures = []outcome.Failure{outcome.AnyFailure}
			}
			reads = append(reads, &flowRead{query: flow.Query{Include: filters}})
		}
	}
	var running sync.WaitGroup
	for _, r := range reads {
		r.query.Since = since
		r.query.Last = recentLimit
		running.Go(func() { r.run(ctx, o) })
	}
	running.Wait()
	var all []flowjoin.Item
	seen := map[itemKey]bool{}
	for _, r := range reads {
		if r.err != nil {
			return nil, r.err
		}
		for _, item := range r.items {
			if key := keyOfItem(item); !seen[key] {
				seen[key] = true
				all = append(all, item)
			}
		}
	}
	latest := reads[0]
	failed := reads[1]
	reach := latest.query.Reach(latest.nodes)
	recent := &recentFlows{Reach: failed.query.Reach(failed.nodes), Since: since, Lost: latest.lost}
	for _, n := range reach.Short {
		if !n.Started && n.Since.After(recent.Since) {
			recent.Since = n.Since
			recent.sampled = true
		}
	}
	if latest.count == recentLimit && len(latest.items) > 0 {
		// By their last records, because a long connection may have begun much earlier.
		oldest := slices.MinFunc(latest.items, func(a, b flowjoin.Item) int { return a.Latest().Compare(b.Latest()) })
		recent.sampled = true
		if oldest.Latest().After(recent.Since) {
			recent.Since = oldest.Latest()
		}
	}
	recent.Missing = slices.DeleteFunc(latest.nodes, func(n flow.NodeState) bool { return n.Error == "" })
	keep := s.keep(all)
	recent.summarize(slices.DeleteFunc(all, func(item flowjoin.Item) bool { return !keep(endsOf(item)) }))
	return recent, nil
}

// itemKey is equal for an item in the results of different queries.
type itemKey struct {
	source, destination netip.AddrPort
	time                int64
	node                string
	sequence            uint64
}

func keyOfItem(item flowjoin.Item) itemKey {
	if c := item.Connection; c != nil {
		return itemKey{
			source: netip.AddrPortFrom(c.Source.RealIP(), c.Source.Port), time: c.Time.UnixNano(),
			destination: netip.AddrPortFrom(c.Destination.RealIP(), c.Destination.Port),
		}
	}
	return itemKey{time: item.Record.Time.UnixNano(), node: item.Record.Node, sequence: item.Record.Sequence}
}

func endOfItem(item flowjoin.Item) time.Time {
	if item.Connection != nil {
		return item.Connection.Decided()
	}
	return item.Record.Time
}

// summarize counts the items, and groups their failures.
func (r *recentFlows) summarize(items []flowjoin.Item) {
	r.items = items
	failures := map[flowFailure]flowFailure{}
	counted := flowjoin.Counted(items)
	for i, item := range items {
		ends := endsOf(item)
		key := flowFailure{
			From: ends.Source.Vertex(), To: ends.Destination.Vertex(),
			shownTo:   ends.Service.ShownEnd(ends.Destination).Vertex(),
			Port:      fmt.Sprintf("%d/%s", ends.Destination.Port, ends.Protocol),
			Uncounted: !counted[i],
		}
		switch {
		case key.Uncounted:
		case item.Connection != nil:
			r.Connections++
		default:
			r.Requests++
		}

		if c := item.Connection; c != nil {
			once := *c
			once.Drops = 0
			if c.Drop != nil {
				drop := *c.Drop
				drop.Detail, once.Drop = "", &drop // It may differ each time.
			}
			key.State, key.Failure, key.Detail = c.State, c.Failure(), flowcmd.OutcomeText(&once)
			if key.Failure == outcome.FailureReset {
				key.Detail += ", then reset by the destination"
			}
		} else {
			key.Failure, key.Detail = ends.Failure(), failedRequestText(ends)
		}
		if key.Failure == "" {
			continue
		}
		f := cmp.Or(failures[key], key)
		f.Count++
		if endOfItem(item).After(f.Last) {
			f.Last = endOfItem(item)
		}
		failures[key] = f
	}
	for _, f := range failures {
		r.Failures = append(r.Failures, f)
	}
	slices.SortFunc(r.Failures, func(a, b flowFailure) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), b.Last.Compare(a.Last))
	})
}

// failedRequestText omits the details that differ between requests with the same fault.
func failedRequestText(r *flow.Record) string {
	text := string(r.Failure())
	switch q := r.Request; {
	case r.DNS != nil:
		text = "DNS query " + text
	case r.Failure() == outcome.FailureHTTP:
		text = fmt.Sprintf("HTTP %d", q.Status)
	case r.Failure() == outcome.FailureGRPC:
		text = fmt.Sprintf("gRPC status %d", *q.GRPC)
	default:
		text = "request " + text
	}
	if q := r.Request; q != nil && q.Local != "" {
		text += " (" + q.Local + ")"
	}
	return text + ", seen at " + r.Node
}

func printRecentFlows(p *render.Printer, r *recentFlows) {
	if r == nil {
		return
	}
	if r.Error != "" {
		p.Printf("%s\n", p.Paint(render.Faint, "recent connections were not checked: "+render.Printable(r.Error)))
		return
	}
	failures := 0
	heading := "recent connections:"
	for _, f := range r.Failures {
		if !f.Uncounted {
			failures += f.Count
		}
	}
	if r.Requests > 0 {
		heading = "recent connections and requests:"
	}
	if total := r.Connections + r.Requests; r.sampled {
		p.Printf("%s %d failed in the last %s, and %d did not in the last %s\n", p.Paint(render.Bold, heading),
			failures, render.Duration(recentWindow), total-failures, p.Age(r.Since))
	} else {
		p.Printf("%s %d of %d failed in the last %s\n", p.Paint(render.Bold, heading), failures, total, render.Duration(recentWindow))
	}
	for _, f := range r.Failures[:min(len(r.Failures), maxFailureLines)] {
		text := fmt.Sprintf("%d × %s → %s %s: %s; last %s ago",
			f.Count, vertexText(f.From), vertexText(f.shownTo), f.Port, f.Detail, p.Age(f.Last))
		if f.Uncounted {
			text += " (on the way, not counted)"
		}
		p.Item("  ", render.Yellow, text)
	}
	if more := len(r.Failures) - maxFailureLines; more > 0 {
		p.Printf("  and %d more; see clustermesh observe\n", more)
	}
	if short := r.Reach.Short; len(short) > 0 {
		p.Printf("  failures from more than %s ago may be missing: the records of %s begin then\n",
			p.Age(short[0].Since), render.Printable(short[0].Node))
	}
	for _, n := range r.Missing {
		p.Printf("  no flows from %s\n", render.Printable(flowcmd.MissingText(n)))
	}
	if r.Lost > 0 {
		p.Printf("  %d records were lost\n", r.Lost)
	}
}

func vertexText(v flow.Vertex) string {
	text := cmp.Or(v.Host, v.Workload)
	for _, outer := range []string{v.Namespace, v.Cluster} {
		if outer != "" {
			text = outer + "/" + text
		}
	}
	return text
}
