package agent

import (
	"context"

	"causeway/agent/internal/flows"
	"causeway/flow"
)

// setupCollector creates what turns the datapath's events and the proxies'
// records into flow records. It needs the policies.
func (a *agent) setupCollector() (err error) {
	if a.flows.node == nil {
		return nil
	}
	a.flows.collector, err = flows.New(flows.Config{
		Tables: a.tables, Node: a.node, Policies: a.policies, Store: a.flows.node,
		Sink: func(r *flow.Record) {
			for _, sink := range a.flows.sinks {
				sink(r)
			}
		},
	})
	return err
}

// collectFlows runs until ctx ends. A failure to read flows does not stop the
// agent, because forwarding does not depend on them.
func (a *agent) collectFlows(ctx context.Context) error {
	c := a.flows.collector
	if c == nil {
		return nil
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		c.Run(ctx)
	}()
	if err := a.datapath.ReadFlows(ctx, c.AddEvents); err != nil {
		a.log.Error("failed to read the datapath's flow events; connections and drops are not recorded until the agent restarts", "error", err)
	}
	<-done
	return nil
}
