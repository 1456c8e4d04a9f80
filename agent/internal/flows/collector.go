// Package flows turns the datapath's events and the proxies' records into flow
// records. It resolves names when a record is made, because pods and policies
// may be gone when it is read.
package flows

import (
	"context"
	"slices"
	"sync"
	"time"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/observe/flow"
)

// Config holds a Collector's dependencies.
type Config struct {
	Tables   *table.Tables
	Node     identity.Node
	Policies Policies
	// AgentPorts are the ports on which agents talk to each other. Their traffic
	// passes the datapath on indirect paths, and is recorded only if it is dropped.
	AgentPorts []uint16
	// Store gets the records, and then Sink does. Calls of Sink are serialized.
	Store *flow.Store
	Sink  func(*flow.Record)
}

// Collector makes one node's flow records. It is safe for concurrent use.
type Collector struct {
	cfg     Config
	gateway *flow.Who

	mu         sync.Mutex
	names      names
	verdicts   verdicts
	redirects  redirects
	attempts   attempts
	upstreams  upstreams
	clusterIPs clusterIPs
	realIPs    realIPs
	unresolved map[string]unresolvedName // by query
	datagrams  datagrams
	queries    queries
	texts      cache[string, string]
	// batch holds the records that publish will pass on.
	batch []*flow.Record
}

// New returns a Collector. The caller must run it.
func New(cfg Config) (*Collector, error) {
	d, err := newDirectory(cfg.Tables, cfg.Node)
	if err != nil {
		return nil, err
	}
	return &Collector{
		cfg:        cfg,
		gateway:    &flow.Who{Cluster: cfg.Node.Cluster, Node: cfg.Node.Name, Workload: identity.Ingress.String()},
		names:      names{directory: d, self: cfg.Node.Name},
		verdicts:   verdicts{policies: cfg.Policies},
		unresolved: map[string]unresolvedName{},
	}, nil
}

// Run follows the addresses table and releases delayed records until ctx ends.
func (c *Collector) Run(ctx context.Context) {
	tick := time.NewTimer(redirectWait)
	defer tick.Stop()
	for ticked := false; ; {
		c.mu.Lock()
		changed := c.refresh()
		if ticked {
			c.expireQueries(c.names.now)
		}
		c.publish()
		c.mu.Unlock()
		select {
		case <-changed:
			ticked = false
		case <-tick.C:
			tick.Reset(wait.Aligned(redirectWait))
			ticked = true
		case <-ctx.Done():
			c.mu.Lock()
			defer c.mu.Unlock()
			c.names.close()
			return
		}
	}
}

// refresh precedes each batch. The channel is closed when an address changes.
// c.mu must be held.
func (c *Collector) refresh() <-chan struct{} {
	now := time.Now()
	c.verdicts.refresh(now)
	return c.names.refresh(now)
}

// publish passes on the batch, and the delayed records that are due. c.mu must
// be held.
func (c *Collector) publish() {
	c.batch = c.redirects.release(c.batch, c.names.now)
	c.batch = c.attempts.release(c.batch, c.names.now)
	// Without a Service, the datapath's record of the proxy's onward connection says the same.
	c.batch = slices.DeleteFunc(c.batch, func(r *flow.Record) bool { return r.Proxied && r.Service == nil })

	c.cfg.Store.Add(c.batch...)
	for _, r := range c.batch {
		c.cfg.Sink(r)
	}
	clear(c.batch)
	c.batch = c.batch[:0]
}
