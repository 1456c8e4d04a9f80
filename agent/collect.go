package agent

import (
	"context"
	"sync"
	"time"

	"causeway/agent/internal/flows"
	"causeway/flow"
)

// setupCollector creates the collector that turns datapath events and proxy
// records into flow records. It needs the policies.
func (a *agent) setupCollector() (err error) {
	if a.flows.node == nil {
		return nil
	}
	a.flows.named = make(chan struct{})
	a.flows.node.SetBehind(true)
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

// collectFlows runs until ctx is done. A failure to read flows does not stop
// the agent, because forwarding does not depend on them.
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
	a.awaitNames(ctx)
	close(a.flows.named)
	a.flows.node.SetBehind(false)
	if err := a.datapath.ReadFlows(ctx, c.AddEvents); err != nil {
		a.flows.node.SetBehind(true)
		a.log.Error("failed to read the datapath's flow events; connections and drops are not recorded until the agent restarts",
			"error", err)
	}
	<-done
	return nil
}

// namesPatience bounds how long an unreachable etcd delays flow records.
const namesPatience = 5 * time.Second

// awaitNames waits until a new agent knows the mesh's pods, Services and
// policies. Events wait in the kernel and the proxies meanwhile; otherwise their
// records would call pods "world".
func (a *agent) awaitNames(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, namesPatience)
	defer cancel()
	poll := time.NewTicker(20 * time.Millisecond)
	defer poll.Stop()
	for started := time.Now(); !a.storesRead(false, started) || !a.policies.Whole(); {
		select {
		case <-poll.C:
		case <-ctx.Done():
			return
		}
	}
	derived := make(chan struct{})
	a.balancer.After(ctx, sync.OnceFunc(func() { close(derived) }))
	select {
	case <-derived:
	case <-ctx.Done():
	}
}
