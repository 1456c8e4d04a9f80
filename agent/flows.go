package agent

import (
	"cmp"
	"fmt"

	"causeway/agent/internal/fanout"
	"causeway/agent/internal/flows"
	"causeway/flow"
)

// Limits of flows.buffer, in records.
const (
	minFlowBuffer     = 128
	defaultFlowBuffer = 8192
	maxFlowBuffer     = 1 << 20
)

// On reports whether the node records flows.
func (f FlowsConfig) On() bool { return f.Enabled == nil || *f.Enabled }

func (f FlowsConfig) check() error {
	if f.Buffer != 0 && (f.Buffer < minFlowBuffer || f.Buffer > maxFlowBuffer) {
		return fmt.Errorf("flows.buffer %d: want %d to %d records, or set flows.enabled to false",
			f.Buffer, minFlowBuffer, maxFlowBuffer)
	}
	return nil
}

// flowParts connects the producers and consumers of flow records.
type flowParts struct {
	// node holds this node's records. It is nil if flows are off.
	node *flow.Store
	// mesh responds to other agents, also if flows are off.
	mesh *fanout.Mesh
	// all reads every scope. If flows are off, it reports that as an error.
	all   flow.Observer
	sinks []func(*flow.Record)
	// collector writes to node and the sinks. It is nil if flows are off.
	collector *flows.Collector
	// named is closed when the tables are complete enough to name the ends of
	// flows.
	named chan struct{}
}

// addSink registers a function that gets every record of this node. Calls are
// serialized and delay the collector, so sink must not block. Sinks must be
// added before the agent's tasks start.
func (f *flowParts) addSink(sink func(*flow.Record)) { f.sinks = append(f.sinks, sink) }

// setupFlows creates the node's buffer.
func (a *agent) setupFlows() {
	name := a.cfg.Cluster.Name + "/" + a.cfg.Node.Name
	if !a.cfg.Flows.On() {
		a.flows.all, a.flows.mesh = flow.Off(name), a.newFanout(nil)
		return
	}
	a.flows.node = flow.NewStore(flow.StoreConfig{
		Node: name, Version: Version, Capacity: cmp.Or(a.cfg.Flows.Buffer, defaultFlowBuffer),
	})
	a.flows.mesh = a.newFanout(a.flows.node)
	a.flows.all = a.flows.mesh
}
