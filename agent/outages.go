package agent

import (
	"context"
	"net"
	"time"

	"causeway/agent/internal/links"
	"causeway/agent/internal/outages"
	"causeway/agent/internal/pathcheck"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/problems"
	"causeway/agent/internal/tunnels"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
)

// outagesPart explains the nodes that this node cannot reach, and shares them with
// the rest of its cluster.
type outagesPart struct {
	noClose
	cfg         Config
	tables      *table.Tables
	channels    *peers.Channels
	tunnelPorts *tunnels.Ports
	node        identity.Node
	links       *links.Links
	linkDown    func(cluster string) bool
	blocked     *callback[func(cluster string) string]
	gossip      *gossip.Gossip
	pathCheck   *pathcheck.Checker

	monitor *outages.Monitor
}

func (p *outagesPart) Start(_ context.Context, r *runner) error {
	ports := p.tunnelPorts
	p.monitor = outages.New(outages.Config{
		Tables: outages.Tables{
			DB: p.tables.DB, Nodes: p.tables.Nodes, Liveness: p.tables.Liveness, HasTargetsAt: p.tables.HasTargetsAt,
		},
		Self: p.node.NodeName(), Share: p.gossip.SetUnreachable,
		Network: outages.Network{
			Ports: ports, VXLANPort: ports.VXLAN, Renew: ports.Renew, LinkDown: p.linkDown,
			AgentPorts: p.agentPorts, Dial: new(net.Dialer).DialContext, Outdated: p.outdated,
			Unregistered: func(n identity.Node) bool { return p.gossip.RestartedSince(n) },
			CanProbe:     p.canProbe, Probe: p.probe, Doubt: p.pathCheck.Doubt,
		},
	})
	p.blocked.set(p.monitor.Blocked)

	if self := p.node; self.Chained && !self.EncryptsPods {
		r.problems.RegisterAt(problems.Neighbors, func() problem.List {
			return outages.SilentNeighbors(self.NodeName(), p.gossip.Overview().Nodes)
		})
	}
	r.Go(p.monitor.Run)
	return nil
}

func (p *outagesPart) outdated(cluster string) bool {
	c := p.channels.Get(cluster)
	if c == nil || c.Local {
		return false
	}
	state := c.Follower.State()
	return !c.Store.Status().Connected || !state.Synced || state.Lost || state.HeldNodes > 0
}

// ExplainTimeout implements serviceapi.Paths.
func (p *outagesPart) ExplainTimeout(ctx context.Context, name identity.NodeName) (code, cause string) {
	return p.monitor.ExplainTimeout(ctx, name)
}

// MeasureMTU implements serviceapi.Paths. It returns zeros if the tunnel does not
// carry the node's pod traffic.
func (p *outagesPart) MeasureMTU(ctx context.Context, name identity.NodeName) (mtu, path int) {
	row, _, known := p.tables.Nodes.Get(p.tables.DB.ReadTxn(), p.tables.Nodes.ByKey(name.String()))
	if !known || name == p.node.NodeName() || !p.canProbe(row.Object) {
		return 0, 0
	}
	return p.links.CheckMTU(ctx, row.Object)
}

func (p *outagesPart) canProbe(n identity.Node) bool {
	self := &p.node
	if n.GossipKey == nil || (self.Chained && !self.EncryptsPods && n.Cluster == self.Cluster) {
		return false
	}
	return probedViaPods(self, &n) || sameFamily(self.Address, n.Address)
}

func (p *outagesPart) probe(ctx context.Context, n identity.Node, timeout time.Duration) (time.Duration, error) {
	if probedViaPods(&p.node, &n) {
		return p.links.AskPods(ctx, n, timeout)
	}
	return p.links.Ask(ctx, n, timeout)
}

func (p *outagesPart) agentPorts(n identity.Node) []uint16 {
	switch {
	case n.Cluster == p.cfg.Cluster.Name:
		return []uint16{p.cfg.Peering.Port, p.cfg.Gossip.Port}
	case n.Path.Indirect(): // gossip runs inside the tunnel
		return []uint16{p.cfg.Peering.Port}
	}
	return []uint16{p.cfg.Peering.Port, p.cfg.Gossip.MeshPort}
}
