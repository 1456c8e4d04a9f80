package agent

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"time"

	"causeway/agent/internal/fanout"
	"causeway/agent/internal/history"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/sections"
	"causeway/agent/internal/server"
	"causeway/clustermesh"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/scope"
	"causeway/internal/version"
	"causeway/lb/outcome"
	"causeway/observe/api"
	"causeway/observe/flow"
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

// flowsPart buffers this node's flow records, and queries those of other nodes.
type flowsPart struct {
	noClose
	cfg      Config
	tables   *table.Tables
	channels *peers.Channels
	node     identity.Node
	claims   *clustermesh.Claims
	server   *server.Server
	history  *history.Recorder

	// transport reaches other agents, through the service that also delivers their queries.
	transport callback[flowTransport]
	// serviceViews answers their polls for the Services.
	serviceViews callback[func(only string) []api.ServiceView]

	// buffer is nil if flows are off.
	buffer *flow.Store
	// mesh responds to other agents, also if flows are off.
	mesh *fanout.Mesh
	// observer reads every scope. If flows are off, it reports that as an error.
	observer flow.Observer
}

// A flowTransport carries queries to other agents, and knows how far away peers are.
type flowTransport interface {
	fanout.Transport
	RTT(peer string) time.Duration
}

func (p *flowsPart) Start(_ context.Context, r *runner) error {
	r.require(&p.transport, &p.serviceViews)

	name := p.cfg.Cluster.Name + "/" + p.cfg.Node.Name
	if p.cfg.Flows.On() {
		p.buffer = flow.NewStore(flow.StoreConfig{
			Node: name, Version: version.Current(), Capacity: cmp.Or(p.cfg.Flows.Buffer, defaultFlowBuffer),
		})
		p.mesh = p.newFanout(p.buffer)
		p.observer = p.mesh
	} else {
		p.observer, p.mesh = flow.Off(name), p.newFanout(nil)
	}

	r.api.AddToBundle(p.addFailures)
	r.api.AddRoutes(func(mux *http.ServeMux) { api.HandleObserver(mux, p.observer) })
	r.api.AddRoutes(p.mesh.Handle)
	r.api.AddClusterRoutes(func(mux *http.ServeMux) {
		sections.ListCluster(mux, api.PathStatus, func(r *http.Request) (*api.Status, error) { return p.mesh.Status(r.Context()) })
	})
	return nil
}

// newFanout returns the observer of all scopes. store is nil if flows are off.
func (p *flowsPart) newFanout(store *flow.Store) *fanout.Mesh {
	var readOnly func() http.Handler
	if !p.cfg.Kubernetes.Enabled() {
		readOnly = p.server.ReaderAPI
	}
	return fanout.New(fanout.Config{
		API:  readOnly,
		Self: p.node.NodeName(), Store: store, ShareRequests: p.cfg.Flows.ShareRequests,
		Cluster: p.claims.Self,
		Nodes:   p.nodes,
		Peers: func() (all []records.Peer) {
			for _, c := range p.channels.OfPeers() {
				all = append(all, c.Peer())
			}
			return all
		},
		Exports: func(peer string) scope.Namespaces { return p.tables.Exports(p.tables.DB.ReadTxn(), peer) },
		IsLocalNamespace: func(namespace string) bool {
			return p.tables.IsLocalNamespace(p.tables.DB.ReadTxn(), p.cfg.Cluster.Name, namespace)
		},
		RTT:       func(peer string) time.Duration { return p.transport.get().RTT(peer) },
		Transport: func() fanout.Transport { return p.transport.get() },

		Status:       p.server.Status,
		ServiceViews: func(only string) []api.ServiceView { return p.serviceViews.get()(only) },

		History:     p.history.NodeEvents,
		Unreachable: p.unreachable,
	})
}

// unreachable reports whether neither the tunnel nor the etcd of a peer responds. With only
// the tunnel blocked, its agents can still be asked.
func (p *flowsPart) unreachable(peer string) bool {
	reach, _, known := p.tables.Reaches.Get(p.tables.DB.ReadTxn(), p.tables.Reaches.ByKey(peer))
	channel := p.channels.Get(peer)
	return known && reach.Object.State == identity.Unreachable && channel != nil && !channel.Store.Status().Connected
}

// nodes lists a cluster's nodes. A node whose agent is down is still tried:
// it refuses the connection at once, and may be back before gossip reports it.
func (p *flowsPart) nodes(cluster string) (nodes []fanout.Node) {
	txn := p.tables.DB.ReadTxn()
	for row := range p.tables.Nodes.All(txn) {
		n := row.Object
		if n.Cluster != cluster {
			continue
		}
		node := fanout.Node{
			Name: n.Name, Endpoint: netip.AddrPortFrom(n.OwnAddress(), p.cfg.Peering.Port),
			OtherAddress: n.OtherAddress, Version: n.AgentVersion(),
		}
		if n.Path.Indirect() {
			node.AddressAliases = n.AddressAliases()
		}
		if n.Numbered() {
			node.PodSides = n.PodSides()
		}
		if liveness, _, ok := p.tables.Liveness.Get(txn, p.tables.Liveness.ByKey(n.NodeName().String())); ok {
			node.Left = liveness.Object.State == identity.NodeLeft
			if liveness.Object.State == identity.NodeDead {
				node.Down = "the node is dead; see clustermesh members"
			}
		}
		nodes = append(nodes, node)
	}
	return nodes
}

// maxBundleFailures bounds the flow records in a bundle.
const maxBundleFailures = 2000

// addFailures adds the node's latest failed flows, as "observe --raw -o json"
// prints them. Records have no headers or query strings.
func (p *flowsPart) addFailures(ctx context.Context, b *sections.Bundle) {
	q := flow.Query{Scope: flow.Node, Last: maxBundleFailures, Include: []flow.Filter{
		{Failures: []outcome.Failure{outcome.AnyFailure}}, {Verdicts: []flow.Verdict{flow.Dropped}},
	}}
	var lines bytes.Buffer
	encoder := json.NewEncoder(&lines)
	err := p.observer.Observe(ctx, q, func(item flow.Item) error { return encoder.Encode(item) })
	b.AddRedacted("failures.jsonl", lines.Bytes(), err)
}
