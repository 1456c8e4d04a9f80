package agent

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"causeway/agent/internal/flows"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/policies"
	"causeway/agent/internal/problems"
	"causeway/agent/internal/services"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/observe/flow"
)

// flowCollectorPart turns datapath events and proxy records into flow records.
type flowCollectorPart struct {
	noClose
	cfg        Config
	log        *slog.Logger
	tables     *table.Tables
	channels   *peers.Channels
	bpf        *datapath.Datapath
	node       identity.Node
	balancer   *services.Deriver
	flowBuffer *flow.Store
	flowSink   func(*flow.Record)
	policies   *policies.Policies

	// collector is nil if flows are off.
	collector *flows.Collector
	// named is closed when the tables are complete enough to name the ends of
	// flows.
	named chan struct{}
}

func (p *flowCollectorPart) Start(_ context.Context, r *runner) (err error) {
	if p.flowBuffer == nil {
		return nil
	}
	p.named = make(chan struct{})
	p.flowBuffer.SetBehind(true)
	p.collector, err = flows.New(flows.Config{
		Tables: p.tables, Node: p.node, Policies: p.policies, Store: p.flowBuffer,
		Sink: p.flowSink, AgentPorts: slices.DeleteFunc(
			[]uint16{p.cfg.Gossip.Port, p.cfg.Gossip.MeshPort, p.cfg.Peering.Port, p.cfg.Transit.ClusterPort},
			func(port uint16) bool { return port == 0 }),
	})
	if err != nil {
		return err
	}
	r.problems.RegisterAt(problems.Names, p.collector.Unresolved)
	r.Go(infallible(p.collector.Run), infallible(p.readEvents))
	return nil
}

// readEvents runs until ctx is done. A failure does not stop the agent, because
// forwarding does not depend on flow records.
func (p *flowCollectorPart) readEvents(ctx context.Context) {
	p.awaitNames(ctx)
	close(p.named)
	p.flowBuffer.SetBehind(false)
	if err := p.bpf.ReadFlows(ctx, p.collector.AddEvents); err != nil {
		p.flowBuffer.SetBehind(true)
		p.log.Error("failed to read the datapath's flow events; "+
			"connections and drops are not recorded until the agent restarts", "error", err)
	}
}

// namesTimeout bounds how long an unreachable etcd delays flow records.
const namesTimeout = 5 * time.Second

// awaitNames waits until a new agent knows the mesh's pods, Services and
// policies. Events wait in the kernel and the proxies meanwhile; otherwise their
// records would call pods "world".
func (p *flowCollectorPart) awaitNames(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, namesTimeout)
	defer cancel()
	poll := time.NewTicker(20 * time.Millisecond)
	defer poll.Stop()
	for started := time.Now(); !p.channels.AllRead(started) || !p.policies.Whole(); {
		select {
		case <-poll.C:
		case <-ctx.Done():
			return
		}
	}
	derived := make(chan struct{})
	p.balancer.After(ctx, sync.OnceFunc(func() { close(derived) }))
	select {
	case <-derived:
	case <-ctx.Done():
	}
}
