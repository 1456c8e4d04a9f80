package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"causeway/flow"
	"causeway/internal/diagnose/flowjoin"
	"causeway/lb"

	"github.com/spf13/cobra"
)

const (
	// recentWindow and recentLimit bound the connections that troubleshoot reads.
	recentWindow = 5 * time.Minute
	recentLimit  = 1000
	// maxFailureLines bounds the kinds of failure that it prints.
	maxFailureLines = 10
)

// recentFlows is what troubleshoot has found in the flow records. It describes
// the past, so it does not change the result of the live checks.
type recentFlows struct {
	Connections int           `json:"connections"`
	Failures    []flowFailure `json:"failures,omitempty"`
	// Missing lists the nodes and clusters that did not respond.
	Missing []flow.NodeState `json:"missing,omitempty"`
	Lost    uint64           `json:"lost,omitempty"`
	// Error is why no flows could be read.
	Error string `json:"error,omitempty"`
}

// flowFailure counts connections that failed in the same way.
type flowFailure struct {
	From flow.Vertex `json:"from"`
	To   flow.Vertex `json:"to"`
	// Port is such as "8080/TCP".
	Port   string     `json:"port"`
	State  flow.State `json:"state"`
	Detail string     `json:"detail"`
	Count  int        `json:"count"`
	Last   time.Time  `json:"last"`
}

// peerFlows reads the recent connections between this cluster and a peer.
func (ts troubleshooter) peerFlows(cmd *cobra.Command, peer string) *recentFlows {
	end := flow.EndFilter{Clusters: []string{peer}}
	return ts.readRecent(cmd, []flow.Filter{{Source: end}, {Destination: end}}, func(*flowjoin.Connection) bool {
		return true
	})
}

func (ts troubleshooter) serviceFlows(cmd *cobra.Command, service lb.Name) *recentFlows {
	// The filter matches by prefix.
	return ts.readRecent(cmd, []flow.Filter{{Services: []string{service.String()}}}, func(c *flowjoin.Connection) bool {
		return c.Service != nil && c.Service.Name == service
	})
}

// readRecent returns nil if the agent does not have flows.
func (ts troubleshooter) readRecent(
	cmd *cobra.Command, filters []flow.Filter, keep func(*flowjoin.Connection) bool,
) *recentFlows {
	c, err := ts.streamingClient(cmd)
	if err != nil {
		return &recentFlows{Error: err.Error()}
	}
	defer c.Close()
	q := flowjoin.Query{Query: flow.Query{
		Include: filters, Exclude: []flow.Filter{{Kinds: []flow.Kind{flow.KindRequest, flow.KindDNS}}},
		Since: ts.now().Add(-recentWindow), Last: recentLimit,
	}}
	recent, err := summarizeFlows(cmd.Context(), c.Observer(), q, keep)
	switch {
	case errors.Is(err, errors.ErrUnsupported), errors.Is(err, flow.ErrOff), cmd.Context().Err() != nil:
		return nil
	case err != nil:
		return &recentFlows{Error: err.Error()}
	}
	return recent
}

func summarizeFlows(ctx context.Context, o flow.Observer, q flowjoin.Query, keep func(*flowjoin.Connection) bool) (*recentFlows, error) {
	recent, failures := &recentFlows{}, map[flowFailure]flowFailure{}
	err := flowjoin.Observe(ctx, o, q, func(item flowjoin.Item) error {
		recent.Missing = append(recent.Missing, slices.DeleteFunc(item.Nodes, func(n flow.NodeState) bool { return n.Error == "" })...)
		if item.Lost != nil {
			recent.Lost += item.Lost.Count
		}
		c := item.Connection
		if c == nil || !keep(c) {
			return nil
		}
		if recent.Connections++; !failed(c) {
			return nil
		}
		once := *c
		once.Drops = 0
		key := flowFailure{From: c.Source.Vertex(), To: c.Destination.Vertex(), Port: fmt.Sprintf("%d/%s", c.Destination.Port, c.Protocol), State: c.State, Detail: outcomeText(&once)}
		f := cmp.Or(failures[key], key)
		if f.Count++; c.Latest().After(f.Last) {
			f.Last = c.Latest()
		}
		failures[key] = f
		return nil
	})
	for _, f := range failures {
		recent.Failures = append(recent.Failures, f)
	}
	slices.SortFunc(recent.Failures, func(a, b flowFailure) int { return cmp.Or(cmp.Compare(b.Count, a.Count), b.Last.Compare(a.Last)) })
	return recent, err
}

// failed reports whether a connection was lost, dropped, refused or ignored.
// Other protocols than TCP need not reply.
func failed(c *flowjoin.Connection) bool {
	switch c.State {
	case flow.StateDropped, flow.StateNeverArrived, flow.StateReplyLost:
		return true
	case flow.StateAnswered:
		return c.Refused()
	}
	r := c.Outcome()
	return c.Refused() || c.Protocol == "TCP" && r.Kind == flow.KindConnection && r.Event != flow.Established && r.Total.ReplyPackets == 0
}

func (p *printer) recentFlows(r *recentFlows) {
	if r == nil {
		return
	}
	if r.Error != "" {
		p.printf("%s\n", p.paint(faint, "recent connections were not checked: "+printable(r.Error)))
		return
	}
	failures := 0
	for _, f := range r.Failures {
		failures += f.Count
	}
	p.printf("%s %d of %d failed in the last %s\n", p.paint(bold, "recent connections:"), failures, r.Connections, duration(recentWindow))
	for _, f := range r.Failures[:min(len(r.Failures), maxFailureLines)] {
		text := fmt.Sprintf("%d × %s → %s %s: %s; last %s ago", f.Count, vertexText(f.From), vertexText(f.To), f.Port, f.Detail, p.age(f.Last))
		p.printf("  %s\n", p.paint(yellow, printable(text)))
	}
	if more := len(r.Failures) - maxFailureLines; more > 0 {
		p.printf("  and %d more; see clustermesh observe\n", more)
	}
	for _, n := range r.Missing {
		p.printf("  no flows from %s\n", printable(missingText(n)))
	}
	if r.Lost > 0 {
		p.printf("  %d records were lost\n", r.Lost)
	}
}

func vertexText(v flow.Vertex) string {
	text := v.Workload
	for _, outer := range []string{v.Namespace, v.Cluster} {
		if outer != "" {
			text = outer + "/" + text
		}
	}
	return text
}
