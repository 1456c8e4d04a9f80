package testbed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"causeway/observe/api"
	"causeway/testbed/internal/conngen"

	"golang.org/x/sync/errgroup"
)

const (
	// DefaultTurnover is the default of [AgeOptions.Turnover].
	DefaultTurnover = 2
	// assumedCapacity is the table size to use until the agent has reported one.
	assumedCapacity = 128 << 10
)

// connectionTables are the resources in an agent's status that maps.connections sizes.
var connectionTables = []string{
	"nat-connections", "policy-connections", "redirected-connections", "masqueraded-connections",
}

// AgeOptions configures [Ager.Run].
type AgeOptions struct {
	// Turnover is the number of connections per table, in multiples of its capacity.
	Turnover int
	// Connections, if not zero, sets that number directly.
	Connections int
	// Progress, if set, is called after each tenth of the connections.
	Progress func(Event)
}

// AgeResult summarizes [Ager.Run].
type AgeResult struct {
	Node string `json:"node"`
	// Capacity is that of the node's largest connection table.
	Capacity    int       `json:"capacity"`
	Connections int       `json:"connections"`
	Seconds     float64   `json:"seconds"`
	Paths       []AgePath `json:"paths"`
	// Resources is the agent's report afterwards, if it runs and has one.
	Resources []api.ResourceUsage `json:"resources,omitempty"`
}

// AgePath is the traffic on one path through the node.
type AgePath struct {
	Name string `json:"name"`
	// Outcomes counts the connections that went as intended: closed, reset,
	// refused, unanswered, denied and udp.
	Outcomes map[string]int `json:"outcomes"`
	// Failed counts the others, and Error describes the last of them.
	Failed  int     `json:"failed"`
	Error   string  `json:"error,omitempty"`
	Seconds float64 `json:"seconds"`
}

// Run sends the traffic, on all paths at once. It does not need the node's agent,
// and may be called again.
func (a *Ager) Run(ctx context.Context, o AgeOptions) (*AgeResult, error) {
	if o.Turnover < 0 || o.Connections < 0 {
		return nil, errors.New("the turnover and the number of connections must not be negative")
	}
	a.readResources(ctx)
	perTable := cmp.Or(o.Connections, cmp.Or(o.Turnover, DefaultTurnover)*a.capacity)
	// The open connections of all paths must stay well within one client's share.
	parallel := min(max(a.capacity/32, 1), 128)
	r := &AgeResult{Node: a.cluster.Name + "/" + a.node.Name, Capacity: a.capacity, Paths: make([]AgePath, len(a.paths))}
	for _, path := range a.paths {
		r.Connections += path.share(perTable)
	}
	advance := countTenths(r.Connections, progress(o.Progress))
	began := time.Now()
	g, runCtx := errgroup.WithContext(ctx)
	for i, path := range a.paths {
		g.Go(func() (err error) {
			r.Paths[i], err = path.run(runCtx, path.share(perTable), parallel, advance)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, fmt.Errorf("aging %s: %w", r.Node, err)
	}
	r.Seconds, r.Resources = time.Since(began).Seconds(), a.readResources(ctx)
	return r, nil
}

// readResources also updates the capacity, unless the agent is down.
func (a *Ager) readResources(ctx context.Context) []api.ResourceUsage {
	status, err := a.agent.Status(ctx)
	if err != nil {
		return nil
	}
	largest := 0
	for _, r := range status.Resources {
		if slices.Contains(connectionTables, r.Name) {
			largest = max(largest, r.Capacity)
		}
	}
	a.capacity = cmp.Or(largest, a.capacity)
	return status.Resources
}

// agingPath is a path through the node, with its client and server.
type agingPath struct {
	conngen.Generator
	name string
	// eighths is the path's share of a table's connections. Several paths share the
	// NAT table.
	eighths int
}

func (p *agingPath) share(connections int) int { return (connections*p.eighths + 7) / 8 }

func (p *agingPath) run(ctx context.Context, n, parallel int, advance func(int)) (AgePath, error) {
	r := AgePath{Name: p.name, Outcomes: map[string]int{}}
	began := time.Now()
	err := p.Run(ctx, n, parallel, func(outcome string, n int, cause error) {
		if outcome == conngen.Failed {
			r.Failed, r.Error = r.Failed+n, cause.Error()
		} else {
			r.Outcomes[outcome] += n
		}
		advance(n)
	})
	if err != nil {
		return r, fmt.Errorf("path %s: %w", p.name, err)
	}
	r.Seconds = time.Since(began).Seconds()
	return r, nil
}

// countTenths returns a function that adds up connections, and reports each tenth.
func countTenths(total int, tell func(string, ...any)) func(int) {
	var mu sync.Mutex
	done := 0
	tell("making %s", count(total, "connection"))
	return func(n int) {
		mu.Lock()
		defer mu.Unlock()
		done += n
		if 10*done/total > 10*(done-n)/total {
			tell("%d%% done", 100*done/total)
		}
	}
}
